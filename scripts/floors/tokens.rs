// SPDX-License-Identifier: GPL-2.0
//! Splits Rust source into words and punctuation.

/// Returns the tokens of `source`, without comments and without the items that only tests have. `::` is one token, and so
/// is a string literal.
pub(crate) fn product_tokens(source: &str) -> Vec<&str> {
    let all = tokens(source);
    let (mut kept, mut rest) = (Vec::new(), &all[..]);
    while let [first, tail @ ..] = rest {
        rest = match rest.strip_prefix(&["#", "[", "cfg", "(", "test", ")", "]"]) {
            Some(item) => &item[item_length(item)..],
            None => {
                kept.push(*first);
                tail
            }
        };
    }
    kept
}

pub(crate) fn is_word(token: &str) -> bool {
    token.starts_with(|letter: char| letter.is_alphabetic() || letter == '_')
}

/// Returns how many tokens belong to the item, field or statement with which `tokens` begin.
fn item_length(tokens: &[&str]) -> usize {
    let mut depth = 0;
    for (index, token) in tokens.iter().enumerate() {
        match (*token, depth) {
            (")" | "]" | "}", 0) => return index,
            (";", 0) | ("}", 1) => return index + 1,
            ("(" | "[" | "{", _) => depth += 1,
            (")" | "]" | "}", _) => depth -= 1,
            _ => {}
        }
    }
    tokens.len()
}

fn tokens(mut rest: &str) -> Vec<&str> {
    let mut all = Vec::new();
    loop {
        rest = rest.trim_start();
        if rest.is_empty() {
            return all;
        }
        let token;
        (token, rest) = rest.split_at(token_length(rest));
        if !token.starts_with("//") && !token.starts_with("/*") {
            all.push(token);
        }
    }
}

/// Returns the length in bytes of the token or comment with which `text` begins.
fn token_length(text: &str) -> usize {
    let end_of = |end: &str, from: usize| from + text[from..].find(end).expect(end) + end.len();
    let is_in_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let word = text.find(|letter| !is_in_word(letter));
    let word = word.unwrap_or(text.len());
    let hashes = text[word..].bytes().take_while(|&byte| byte == b'#');
    let quote = word + hashes.count();
    if matches!(&text[..word], "r" | "br" | "cr") && text[quote..].starts_with('"') {
        return end_of(&format!("\"{}", &text[word..quote]), quote + 1);
    }
    let mut letters = text.chars();
    match [letters.next(), letters.next(), letters.next()].map(Option::unwrap_or_default) {
        ['/', '/', _] => end_of("\n", 0),
        ['/', '*', _] => end_of("*/", 2),
        [':', ':', _] => 2,
        ['\'', '\\', _] => end_of("'", 3),
        ['\'', letter, '\''] => letter.len_utf8() + 2,
        ['"', ..] => {
            let mut index = 1;
            while text.as_bytes()[index] != b'"' {
                index += 1 + usize::from(text.as_bytes()[index] == b'\\');
            }
            index + 1
        }
        [letter, ..] => word.max(letter.len_utf8()),
    }
}

#[test]
fn comments_literals_and_tests_hide_no_code_and_add_none() {
    let source = r##"a::b // c
        "d\" //" '"' '\'' &'e r#"f"g"# #[cfg(test)] mod h { i; } #[cfg(test)] use j; k"##;
    let expected = r##"a|::|b|"d\" //"|'"'|'\''|&|'|e|r#"f"g"#|k"##;
    assert_eq!(product_tokens(source).join("|"), expected);
}
