//! Encrypts backups in the format of the program `age`, to public keys.

use std::io::{self, BufRead, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs};

use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq, x25519};
use bifrust_text::text_file::{decode_text, read_small};

use crate::ends::{Ends, Recorder};
use crate::error::Error;
use crate::store::{Input, Upload};

/// The beginning of each encrypted file.
const MAGIC: &[u8] = b"age-encryption.org/";

/// Each key in a header costs the reader a key exchange.
const HEADER_BYTES_MAX: usize = 128 << 10;

/// What fits into a header: an X25519 key takes 98 bytes there, and a post-quantum one 1,557.
const RECIPIENTS_MAX: usize = 1_000;
const POST_QUANTUM_RECIPIENTS_MAX: usize = 80;

const DAMAGED: &str =
    "the encrypted file is cut off or damaged; take another copy of it, or an older backup";

/// The public keys to which a backup is encrypted.
#[derive(Clone, Default)]
pub struct Recipients(Vec<Arc<dyn Recipient + Send + Sync>>);

impl fmt::Debug for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Recipients").field(&self.0.len()).finish()
    }
}

impl Recipients {
    /// Reads keys such as `age1...`, and those in the files, which have one on each line. The errors leave the keys out,
    /// because a private one may have been given by mistake.
    #[expect(deprecated, reason = "age-keygen makes X25519 keys by default")]
    pub fn parse(keys: &[impl AsRef<str>], files: &[PathBuf]) -> Result<Self, Error> {
        let texts: Vec<_> = files
            .iter()
            .map(|path| read_keys(path))
            .collect::<Result<_, _>>()?;
        let in_files = texts.iter().flat_map(|text| text.lines());
        let in_files = in_files.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let (mut recipients, mut post_quantum) = (Self::default(), 0);
        for (number, key) in (1..).zip(keys.iter().map(|it| it.as_ref().trim()).chain(in_files)) {
            if let Ok(key) = key.parse::<x25519::Recipient>() {
                recipients.0.push(Arc::new(key));
            } else if let Ok(key) = key.parse::<pq::Recipient>() {
                recipients.0.push(Arc::new(key));
                post_quantum += 1;
            } else {
                let is_private = key.to_ascii_uppercase().contains("AGE-SECRET-KEY-");
                let what = if is_private {
                    "is a private key, which must stay secret"
                } else {
                    "is not a public key of age"
                };
                return Err(Error::config(format!(
                    "recipient {number} {what}; `age-keygen -y FILE` prints the public key, which begins with age1"
                )));
            }
        }
        if recipients.is_empty() && !files.is_empty() {
            return Err(Error::config("the file of recipients has no key"));
        }
        if (1..recipients.0.len()).contains(&post_quantum) {
            return Err(Error::config(
                "age cannot encrypt to post-quantum and other keys together; use one kind",
            ));
        }
        if recipients.0.len() > RECIPIENTS_MAX || post_quantum > POST_QUANTUM_RECIPIENTS_MAX {
            return Err(Error::config(format!(
                "a backup can have at most {RECIPIENTS_MAX} recipients, or {POST_QUANTUM_RECIPIENTS_MAX} post-quantum ones"
            )));
        }
        Ok(recipients)
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The lines of a file, without the spaces around them.
fn read_keys(path: &Path) -> Result<String, Error> {
    let failed = |why: &dyn fmt::Display| {
        let is_key = path
            .to_string_lossy()
            .to_ascii_uppercase()
            .contains("AGE-SECRET-KEY-");
        if is_key {
            return Error::config(
                "give the path of a file with the private key, not the key itself",
            );
        }
        Error::config(format!("{}: {why}", path.display()))
    };
    let bytes = fs::File::open(path)
        .and_then(read_small)
        .map_err(|error| failed(&error))?;
    if bytes.starts_with(MAGIC) || bytes.starts_with(b"-----BEGIN AGE") {
        return Err(failed(
            &"this file is encrypted; decrypt it with `age -d` first",
        ));
    }
    let text = decode_text(bytes).map_err(|error| failed(&error))?;
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

/// The private keys with which a backup is decrypted.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn Identity + Send + Sync>>);

impl Identities {
    /// Reads files that `age-keygen` has written.
    pub fn read(files: &[PathBuf]) -> Result<Self, Error> {
        let mut identities = Vec::new();
        for path in files {
            let parsed = IdentityFile::from_buffer(read_keys(path)?.as_bytes());
            let found = parsed.ok().and_then(|it| it.into_identities().ok());
            identities.extend(found.filter(|it| !it.is_empty()).ok_or_else(|| {
                Error::config(format!(
                    "{} is not a file of age-keygen, in which each line is a comment or begins with AGE-SECRET-KEY-",
                    path.display()
                ))
            })?);
        }
        Ok(Self(identities))
    }
}

/// Takes the bytes of a backup. Dropping it without [`Output::finish`] leaves no backup behind.
pub struct Output(Layer);

enum Layer {
    Plain(Recorder),
    Encrypted(StreamWriter<Recorder>),
}

impl Output {
    /// Encrypts the bytes if there are recipients.
    pub fn new(upload: Box<dyn Upload>, recipients: &Recipients) -> Result<Self, Error> {
        let upload = Recorder::new(upload);
        if recipients.is_empty() {
            return Ok(Self(Layer::Plain(upload)));
        }
        let keys = recipients.0.iter().map(|key| &**key as &dyn Recipient);
        let encryptor =
            Encryptor::with_recipients(keys).map_err(|error| Error::config(error.to_string()))?;
        Ok(Self(Layer::Encrypted(encryptor.wrap_output(upload)?)))
    }

    /// Adds bytes.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        Ok(match &mut self.0 {
            Layer::Plain(upload) => upload.write_all(bytes),
            Layer::Encrypted(writer) => writer.write_all(bytes),
        }?)
    }

    /// Makes the backup durable, and gives it its name.
    pub fn finish(self) -> Result<Ends, Error> {
        match self.0 {
            Layer::Plain(upload) => upload.finish(),
            Layer::Encrypted(writer) => writer.finish()?.finish(),
        }
    }
}

/// The bytes of the backup in `input`, which may be encrypted or not. Seeks only if the caller does, so `input` can be a pipe.
pub fn decrypt(
    mut input: Box<dyn Input>,
    identities: &Identities,
) -> Result<Box<dyn Input>, Error> {
    let mut start = Vec::new();
    (input.by_ref().take(MAGIC.len() as u64)).read_to_end(&mut start)?;
    let is_encrypted = start == MAGIC;
    let mut input = Peeked { start, input };
    match (is_encrypted, identities.0.is_empty()) {
        (false, _) => return Ok(Box::new(input)),
        (true, true) => {
            return Err(Error::config(
                "the backup is encrypted; name the file of its private key with --identity",
            ));
        }
        (true, false) => {}
    }
    input.peek_header()?;
    let keys = identities.0.iter().map(|key| &**key as &dyn Identity);
    match Decryptor::new_buffered(input).and_then(|decryptor| decryptor.decrypt(keys)) {
        Ok(reader) => Ok(Box::new(Decrypted(reader))),
        Err(DecryptError::NoMatchingKeys) => Err(Error::config(
            "the backup was not encrypted to a key of --identity, or its header is damaged; `age-keygen -y FILE` prints the \
             public key that a file belongs to",
        )),
        Err(DecryptError::Io(error)) => Err(explain(error).into()),
        Err(_) => Err(io::Error::other(DAMAGED).into()),
    }
}

/// An input whose first bytes were read already.
struct Peeked {
    start: Vec<u8>,
    input: Box<dyn Input>,
}

impl Peeked {
    /// Reads up to the end of the line that begins with `---`.
    fn peek_header(&mut self) -> Result<(), Error> {
        let mut line_start = 0;
        while self.start.len() < HEADER_BYTES_MAX {
            let mut byte = [0];
            self.input.read_exact(&mut byte).map_err(explain)?;
            self.start.extend(byte);
            if byte == *b"\n" {
                if self.start[line_start..].starts_with(b"---") {
                    return Ok(());
                }
                line_start = self.start.len();
            }
        }
        Err(Error::config(format!(
            "the header of the encrypted file is larger than {} KiB; the file is damaged, or has so many recipients that \
             `age -d` has to decrypt it first",
            HEADER_BYTES_MAX >> 10
        )))
    }
}

/// Only for the header. The library parses a header from its beginning after each line, which takes minutes for a long
/// one. So it gets the whole header as the first line.
impl BufRead for Peeked {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        Ok(&self.start)
    }

    fn consume(&mut self, count: usize) {
        self.start.drain(..count);
    }

    fn read_until(&mut self, _: u8, line: &mut Vec<u8>) -> io::Result<usize> {
        let count = self.start.len();
        line.append(&mut self.start);
        Ok(count)
    }
}

impl Read for Peeked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.start.is_empty() {
            return self.input.read(buffer);
        }
        let count = self.start.as_slice().read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

impl Seek for Peeked {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let ahead = std::mem::take(&mut self.start).len() as i64;
        self.input.seek(match to {
            SeekFrom::Current(offset) => SeekFrom::Current(offset - ahead),
            to => to,
        })
    }
}

/// Replaces the library's errors, such as "decryption error", by one that says what to do.
struct Decrypted(StreamReader<Peeked>);

fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => io::Error::other(DAMAGED),
        _ => error,
    }
}

impl Read for Decrypted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(explain)
    }
}

impl Seek for Decrypted {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to).map_err(explain)
    }
}

#[cfg(test)]
mod tests {
    #![expect(deprecated, reason = "age-keygen makes X25519 keys by default")]

    use age::secrecy::ExposeSecret as _;

    use super::*;
    use crate::folder::PartialFile;

    /// Returns the public key, and writes the private one as an editor of Windows would.
    fn new_key(path: &Path) -> (String, Identities) {
        let key = x25519::Identity::generate();
        let text = format!(
            "\u{feff}# a comment\r\n {} \r\n",
            key.to_string().expose_secret()
        );
        fs::write(path, text).unwrap();
        (
            key.to_public().to_string(),
            Identities::read(&[path.to_owned()]).unwrap(),
        )
    }

    fn read(bytes: &[u8], identities: &Identities) -> Result<Vec<u8>, Error> {
        let mut plain = Vec::new();
        decrypt(Box::new(io::Cursor::new(bytes.to_vec())), identities)?.read_to_end(&mut plain)?;
        Ok(plain)
    }

    #[test]
    fn only_a_whole_file_and_one_of_its_keys_give_the_backup() {
        let folder = tempfile::tempdir().unwrap();
        let [first, second, other] = ["1", "2", "3"].map(|name| new_key(&folder.path().join(name)));
        let (path, backup) = (
            folder.path().join("backup"),
            (0..70_000).map(|it| it as u8).collect::<Vec<_>>(),
        );
        let recipients = Recipients::parse(&[&first.0, &second.0], &[]).unwrap();
        let mut output =
            Output::new(Box::new(PartialFile::create(&path).unwrap()), &recipients).unwrap();
        output.write(&backup).unwrap();
        output.finish().unwrap();
        let file = fs::read(&path).unwrap();

        assert_eq!(read(&file, &first.1).unwrap(), backup);
        assert_eq!(read(&backup, &first.1).unwrap(), backup);
        let mut input = decrypt(Box::new(io::Cursor::new(file.clone())), &second.1).unwrap();
        for at in [66_000, 3] {
            let mut byte = [0];
            input.seek(SeekFrom::Start(at)).unwrap();
            input.read_exact(&mut byte).unwrap();
            assert_eq!(byte, [at as u8]);
        }

        let error = |bytes: &[u8], identities| read(bytes, identities).unwrap_err().message;
        assert!(error(&file, &other.1).contains("not encrypted to a key"));
        let none = Identities::default();
        assert!(error(&file, &none).contains("--identity"));
        // The second cut is at the end of a chunk.
        for length in [file.len() - 1, file.len() - (70_000 - 65_536) - 16, 100] {
            assert_eq!(error(&file[..length], &first.1), DAMAGED, "{length}");
        }
        for at in [1_000, file.len() - 1] {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert_eq!(error(&changed, &first.1), DAMAGED, "{at}");
        }
    }

    #[test]
    fn a_private_key_in_the_wrong_place_is_refused_without_being_shown() {
        let key = x25519::Identity::generate().to_string();
        let key = key.expose_secret();
        let as_recipient = Recipients::parse(&[key], &[]).unwrap_err();
        let as_path = Identities::read(&[key.into()]).err().unwrap();
        for error in [as_recipient, as_path] {
            assert!(
                error.message.contains("private key") && !error.message.contains(key),
                "{error}"
            );
        }
    }
}
