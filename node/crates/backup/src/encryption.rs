//! Authenticated encryption of archives and snapshot files, for the server and `holdfastctl`.
//!
//! ```text
//! sealed = salt (32) | ciphertext | tag (16)
//! file   = "HFSNAP01" | key id (8) | salt (32) | block ...       block = ciphertext (16 KiB, the last less) | tag (16)
//! ```
//!
//! The cipher is AES-256-GCM. Each use has its own key, which HKDF-SHA-256 derives from a random salt, so no nonce can
//! repeat. The nonce of a block is its number and whether it is the last, so blocks cannot be reordered or cut off
//! (STREAM: Hoang, Reyhanitabar, Rogaway and Vizár, 2015).

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::{hkdf, hmac};

const KEY_BYTES: usize = 32;
const SALT_BYTES: usize = 32;
pub const TAG_BYTES: usize = 16;
/// What [`Key::seal`] adds.
pub const SEAL_BYTES: usize = SALT_BYTES + TAG_BYTES;

pub const FILE_MAGIC: &[u8; 8] = b"HFSNAP01";
pub const FILE_HEADER_BYTES: usize = FILE_MAGIC.len() + size_of::<KeyId>() + SALT_BYTES;
pub const BLOCK_BYTES: usize = 16 * 1024;

/// Names a key, and reveals nothing about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", u64::from_be_bytes(self.0))
    }
}

#[derive(Clone)]
pub struct Key([u8; KEY_BYTES]);

impl fmt::Debug for Key {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Key({})", self.id())
    }
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::SecureRandom::fill(&SystemRandom::new(), &mut bytes).expect("the system has random numbers");
    bytes
}

fn nonce(number: u64, is_last: bool) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&number.to_be_bytes());
    nonce[NONCE_LEN - 1] = is_last.into();
    Nonce::assume_unique_for_key(nonce)
}

/// Appends the ciphertext and its tag.
fn encrypt(cipher: &LessSafeKey, nonce: Nonce, context: &[u8], plain: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(plain);
    let tag = cipher.seal_in_place_separate_tag(nonce, Aad::from(context), &mut out[start..]);
    out.extend_from_slice(tag.expect("less than 64 GiB").as_ref());
}

fn decrypt(cipher: &LessSafeKey, nonce: Nonce, context: &[u8], mut data: Vec<u8>) -> Option<Vec<u8>> {
    let length = cipher.open_in_place(nonce, Aad::from(context), &mut data).ok()?.len();
    data.truncate(length);
    Some(data)
}

impl Key {
    pub fn random() -> Self {
        Self(random())
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// The keys of a key file, at least one: lines of 64 hexadecimal digits, and comments. Errors quote nothing.
    pub fn parse_file(content: &[u8]) -> Result<Vec<Self>, String> {
        const ADVICE: &str = "a key is 64 hexadecimal digits, as from `openssl rand -hex 32`";
        let parse = |line: &str| {
            let digits: Vec<u32> = line.chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>()?;
            let bytes: Vec<u8> = digits.as_chunks().0.iter().map(|[high, low]| (high * 16 + low) as u8).collect();
            Self::from_bytes(&bytes).filter(|_| digits.len() == 2 * KEY_BYTES)
        };
        let text = holdfast_proto::text::decode_lossy(content)?;
        let lines = (1..).zip(text.lines().map(|line| line.split('#').next().unwrap_or_default().trim()));
        let keys = lines
            .filter(|(_, line)| !line.is_empty())
            .map(|(number, line)| parse(line).ok_or_else(|| format!("line {number} is not a key; {ADVICE}")));
        let keys: Vec<Self> = keys.collect::<Result<_, _>>()?;
        if keys.is_empty() { Err(format!("it has no key; {ADVICE}")) } else { Ok(keys) }
    }

    fn derive<T: for<'a> From<hkdf::Okm<'a, L>>, L: hkdf::KeyType>(&self, purpose: &str, salt: &[u8], kind: L) -> T {
        let (secret, info) = (hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0), [purpose.as_bytes()]);
        secret.expand(&info, kind).expect("the length of a key").into()
    }

    fn cipher(&self, purpose: &str, salt: &[u8]) -> LessSafeKey {
        LessSafeKey::new(self.derive(purpose, salt, &AES_256_GCM))
    }

    fn mac(&self, purpose: &str, content: &[u8]) -> hmac::Tag {
        hmac::sign(&self.derive(purpose, &[], hmac::HMAC_SHA256), content)
    }

    pub fn id(&self) -> KeyId {
        KeyId(*self.mac("holdfast id", &[]).as_ref().first_chunk().expect("32 bytes"))
    }

    /// A hash of 32 bytes, against which a guess of the content can be tested only with the key.
    pub fn digest(&self, content: &[u8]) -> Vec<u8> {
        self.mac("holdfast digest", content).as_ref().to_vec()
    }

    /// `context` is authenticated, and not stored: [`Key::open`] needs the same.
    pub fn seal(&self, context: &[u8], plain: &[u8]) -> Vec<u8> {
        let (salt, mut sealed) = (random::<SALT_BYTES>(), Vec::with_capacity(plain.len() + SEAL_BYTES));
        sealed.extend_from_slice(&salt);
        encrypt(&self.cipher("holdfast seal", &salt), nonce(0, true), context, plain, &mut sealed);
        sealed
    }

    /// `None` if the key, the context or any byte differs.
    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (salt, rest) = sealed.split_first_chunk::<SALT_BYTES>()?;
        decrypt(&self.cipher("holdfast seal", salt), nonce(0, true), context, rest.to_vec())
    }
}

/// Encrypts a file, piece by piece. The caller writes all that the methods return.
pub struct FileEncryptor {
    cipher: LessSafeKey,
    /// Until the first output.
    header: Vec<u8>,
    /// Held back until it is known whether it is the last block.
    plain: Vec<u8>,
    blocks: u64,
}

impl FileEncryptor {
    pub fn new(key: &Key) -> Self {
        let salt = random::<SALT_BYTES>();
        let header = [FILE_MAGIC.as_slice(), &key.id().0, &salt].concat();
        Self { cipher: key.cipher("holdfast file", &salt), header, plain: Vec::new(), blocks: 0 }
    }

    pub fn push(&mut self, plain: &[u8]) -> Vec<u8> {
        self.plain.extend_from_slice(plain);
        let mut out = std::mem::take(&mut self.header);
        let whole_bytes = self.plain.len().saturating_sub(1) / BLOCK_BYTES * BLOCK_BYTES;
        for block in self.plain[..whole_bytes].chunks(BLOCK_BYTES) {
            encrypt(&self.cipher, nonce(self.blocks, false), &[], block, &mut out);
            self.blocks += 1;
        }
        self.plain.drain(..whole_bytes);
        out
    }

    pub fn finish(mut self) -> Vec<u8> {
        encrypt(&self.cipher, nonce(self.blocks, true), &[], &self.plain, &mut self.header);
        self.header
    }
}

/// Decrypts the blocks of a file, in any order.
#[derive(Debug)]
pub struct FileDecryptor(LessSafeKey);

impl FileDecryptor {
    /// The error is the key that the file needs.
    pub fn new(header: &[u8; FILE_HEADER_BYTES], keys: &[Key]) -> Result<Self, KeyId> {
        let (id, salt) = header[FILE_MAGIC.len()..].split_first_chunk().expect("a whole header");
        let key = keys.iter().find(|key| key.id().0 == *id).ok_or(KeyId(*id))?;
        Ok(Self(key.cipher("holdfast file", salt)))
    }

    /// `number` counts from 0. `None` if the block was changed or moved, or the file was cut off after it.
    pub fn open(&self, number: u64, is_last: bool, block: Vec<u8>) -> Option<Vec<u8>> {
        decrypt(&self.0, nonce(number, is_last), &[], block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_data_opens_only_unchanged_with_its_key_and_context() {
        let (key, plain) = (Key::random(), b"secret".to_vec());
        let sealed = key.seal(b"name", &plain);
        assert_eq!((key.open(b"name", &sealed), sealed.len()), (Some(plain.clone()), plain.len() + SEAL_BYTES));
        assert_ne!(key.seal(b"name", &plain), sealed);
        assert_eq!((key.open(b"other", &sealed), Key::random().open(b"name", &sealed)), (None, None));
        for position in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[position] ^= 1;
            assert_eq!((key.open(b"name", &changed), key.open(b"name", &sealed[..position])), (None, None));
        }
    }

    #[test]
    fn key_files_have_whole_keys_and_errors_quote_nothing() {
        let digits = "0123456789abcdeF".repeat(4);
        let keys = Key::parse_file(format!("# new\r\n {digits} \r\n\n{digits} # old").as_bytes()).unwrap();
        assert_eq!((keys.len(), keys[0].bytes()[7]), (2, 0xef));
        for text in ["", "# none", &digits[1..], &format!("{digits}0"), &digits.replace('a', "g"), &"é".repeat(32)] {
            assert!(!Key::parse_file(text.as_bytes()).unwrap_err().contains("789"), "{text}");
        }
    }
}
