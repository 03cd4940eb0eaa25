// SPDX-License-Identifier: GPL-2.0
//! Digests the source text of a profile with all that it includes (apparmor.d(5)).

use pmig_host::view::on_host;
use pmig_image::apparmor::Compilation;
use pmig_sys::credentials::or_as_root;
use pmig_sys::gone::UnlessGone;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::path::PathBuf;

const DIRECTORY: &str = "/etc/apparmor.d";

/// Describes how this host compiles the profile `name`.
pub(super) fn compilation(name: &str) -> io::Result<Compilation> {
    let kernel = nix::sys::utsname::uname()?;
    Ok(Compilation {
        kernel: blake3::hash(&[kernel.release().as_bytes(), kernel.version().as_bytes()].concat())
            .into(),
        text: or_as_root(|| digest(&on_host(Path::new(DIRECTORY)), name))?,
    })
}

/// Returns the file at `path`, or those in that directory, without the backups that the parser skips.
fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = match fs::metadata(path).unless_gone()? {
        Some(found) if found.is_dir() => fs::read_dir(path)?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<_>>()?,
        _ => vec![path.to_owned()],
    };
    all.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        path.is_file() && !name.starts_with('.') && !name.ends_with('~') && !name.contains(".dpkg-")
    });
    all.sort();
    Ok(all)
}

/// Returns the words of each line that has any, without the comments.
fn lines(path: &Path) -> io::Result<Vec<Vec<String>>> {
    let text = String::from_utf8_lossy(&fs::read(path)?).replace("#include", "include");
    let lines = text.lines().map(|line| {
        let words = line
            .split_whitespace()
            .take_while(|word| !word.starts_with('#'));
        Vec::from_iter(words.map(str::to_owned))
    });
    Ok(lines.filter(|words| !words.is_empty()).collect())
}

/// Returns zeros if no file in `directory` declares the profile.
fn digest(directory: &Path, name: &str) -> io::Result<[u8; 32]> {
    // Hats and child profiles are in the file of their parent.
    let name = name.split("//").next().unwrap_or(name);
    let declares = |words: &Vec<String>| {
        let declared = words.iter().find(|word| *word != "profile");
        words.last().is_some_and(|last| last.ends_with('{'))
            && declared.is_some_and(|word| word.trim_matches('"') == name)
    };
    let mut pending = Vec::new();
    for path in files(directory)? {
        let is_named = memchr::memmem::find(&fs::read(&path)?, name.as_bytes()).is_some();
        if is_named && lines(&path)?.iter().any(declares) {
            pending.push(path);
        }
    }
    if pending.is_empty() {
        return Ok([0; 32]);
    }
    let (mut hasher, mut seen) = (blake3::Hasher::new(), HashSet::new());
    while let Some(path) = pending.pop() {
        for words in lines(&path)? {
            hasher.update(words.join(" ").as_bytes()).update(b"\n");
            if let ("include", Some(target)) = (words[0].as_str(), words.last()) {
                let target = Path::new(target.trim_matches(['<', '>', '"']));
                let target = if target.is_absolute() {
                    on_host(target)
                } else {
                    directory.join(target)
                };
                pending.extend(
                    files(&target)?
                        .into_iter()
                        .filter(|path| seen.insert(path.clone())),
                );
            }
        }
    }
    Ok(hasher.finalize().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_count_wherever_they_are_included_from_and_comments_do_not() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let after = |name: &str, text: &str| {
            fs::write(top.path().join(name), text)?;
            digest(top.path(), "web//hat")
        };
        fs::create_dir(top.path().join("base.d"))?;
        assert_eq!(
            after("base", "include if exists <base.d>\ninclude <base>\n")?,
            [0; 32]
        );
        let first = after(
            "usr.bin.web",
            "profile web /usr/bin/web {\n  #include <base>\n  include if exists <local>\n}\n",
        )?;
        assert_ne!(first, [0; 32]);
        assert_eq!(
            after("usr.bin.mail", "/usr/bin/mail {\n  /** rw,\n}\n")?,
            first
        );
        assert_eq!(after("local", "# Site-specific additions.\n")?, first);
        assert_eq!(after("base.d/site.dpkg-old", "/srv/** rw,\n")?, first);
        assert_ne!(after("base.d/site", "/srv/** rw,\n")?, first);
        Ok(())
    }
}
