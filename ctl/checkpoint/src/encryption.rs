// SPDX-License-Identifier: GPL-2.0
//! Encrypts a whole checkpoint file with age, so that the `age` program decrypts it too.

use crate::error::ReadError;
use crate::format;
use age::pq;
use age::DecryptError;
use age::Decryptor;
use age::EncryptError;
use age::Encryptor;
use age::Identity;
use age::IdentityFile;
use age::Recipient;
use std::fs::File;
use std::io;
use std::io::BufReader;
use std::io::Read;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// How an age file begins.
const MAGIC: &[u8; 8] = b"age-encr";

/// Parses a public key, post-quantum or X25519.
pub fn recipient(text: &str) -> io::Result<Box<dyn Recipient>> {
    if let Ok(key) = text.parse::<pq::Recipient>() {
        return Ok(Box::new(key));
    }
    #[expect(deprecated, reason = "Debian's age-keygen makes no other keys")]
    let key = text.parse::<age::x25519::Recipient>();
    key.map(|key| Box::new(key) as _).map_err(|_| {
        io::Error::other("not an age public key: `age-keygen` prints one, which begins with age1")
    })
}

/// Fails unless one file can be encrypted to all `recipients`.
pub fn check(recipients: &[String]) -> io::Result<()> {
    encrypt(&mut io::empty(), io::sink(), recipients)
}

fn encryptor(recipients: &[String]) -> io::Result<Encryptor> {
    let keys = recipients
        .iter()
        .map(|text| recipient(text))
        .collect::<io::Result<Vec<_>>>()?;
    Encryptor::with_recipients(keys.iter().map(Box::as_ref)).map_err(|error| match error {
        EncryptError::IncompatibleRecipients { .. } => io::Error::other(
            "an X25519 key would undo the protection of a post-quantum key (age1pq): give keys of one kind",
        ),
        error => io::Error::other(error),
    })
}

/// Copies a checkpoint, and encrypts it if there are `recipients`.
pub fn encrypt(from: &mut impl Read, mut to: impl Write, recipients: &[String]) -> io::Result<()> {
    let mut from = BufReader::with_capacity(format::WINDOW as usize, from as &mut dyn Read);
    if recipients.is_empty() {
        return io::copy(&mut from, &mut to).map(drop);
    }
    let mut to = encryptor(recipients)?.wrap_output(to)?;
    io::copy(&mut from, &mut to)?;
    to.finish().map(drop)
}

/// Returns whether a file can be opened as it is: it is seekable and not encrypted.
pub fn is_plain(file: &File) -> bool {
    let mut start = [0; MAGIC.len()];
    file.read_exact_at(&mut start, 0).is_ok() && start == *format::MAGIC
}

/// Returns whether a file begins like a checkpoint, encrypted or not.
pub fn has_magic(file: &File) -> bool {
    let mut start = [0; MAGIC.len()];
    file.read_exact_at(&mut start, 0).is_ok() && [MAGIC, format::MAGIC].contains(&&start)
}

/// Copies a checkpoint. If it is encrypted, decrypts it with a key in one of the files `identities`.
pub fn decrypt(
    mut from: impl Read,
    to: &mut impl Write,
    identities: &[PathBuf],
) -> Result<(), ReadError> {
    let mut start = [0; MAGIC.len()];
    from.read_exact(&mut start)?;
    let mut from = BufReader::with_capacity(format::WINDOW as usize, start.chain(from));
    match &start {
        format::MAGIC => return Ok(io::copy(&mut from, to).map(drop)?),
        MAGIC => {}
        _ => return Err(ReadError::Magic),
    }
    let mut keys = Vec::new();
    for path in identities {
        let read = || {
            IdentityFile::from_buffer(BufReader::new(File::open(path)?))?
                .into_identities()
                .map_err(io::Error::other)
        };
        keys.extend(
            read().map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?,
        );
    }
    let keys = keys.iter().map(|key| key.as_ref() as &dyn Identity);
    match Decryptor::new_buffered(from).and_then(|file| file.decrypt(keys)) {
        Ok(mut plain) => Ok(io::copy(&mut plain, to).map(drop)?),
        Err(DecryptError::NoMatchingKeys) => Err(ReadError::Encrypted),
        Err(DecryptError::Io(error)) => Err(error.into()),
        Err(error) => Err(ReadError::damaged(error)),
    }
}
