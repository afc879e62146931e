//! Reads PEM files, for the server and its clients. A file is read whole or rejected, and errors quote none of it.

pub use ::pem::Pem;

const ENCRYPTED: &str = "private key encrypted; decrypt it first (openssl pkey -in ... -out ...)";
const DAMAGED: &str = "a block is damaged or cut off; each needs its BEGIN line, base64 and its END line";
/// A sequence with a length of two bytes. No text has these.
const DER_START: &[u8] = &[0x30, 0x82];
/// Blocks that contain certificates in another format.
const WRAPPED_CERTIFICATES: [&str; 3] = ["TRUSTED CERTIFICATE", "X509 CERTIFICATE", "PKCS7"];

/// All blocks. Text between them and lines that begin with `#` are ignored.
pub fn blocks(file: &[u8]) -> Result<Vec<Pem>, String> {
    // A bundle is often joined from files in several encodings. Blocks are ASCII, which they all have in common.
    let ascii: String = file.iter().filter(|byte| (1..0x80).contains(*byte)).map(|byte| char::from(*byte)).collect();
    let lines = ascii.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let text = lines.collect::<Vec<_>>().join("\n");
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(ENCRYPTED.to_owned());
    }
    let blocks = ::pem::parse_many(&text).map_err(|_| DAMAGED)?;
    // The library skips a block that lacks one of its two lines.
    let is_whole = ["--BEGIN ", "--END "].iter().all(|marker| text.matches(marker).count() == blocks.len());
    // An editor may have replaced the dashes of both.
    let certificates = blocks.iter().filter(|block| block.tag().starts_with("CERTIFICATE")).count();
    if is_whole && text.matches("BEGIN CERTIFICATE").count() == certificates {
        Ok(blocks)
    } else {
        Err(DAMAGED.to_owned())
    }
}

/// The certificates, in DER.
pub fn certificates(file: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    if file.split(|byte| *byte == b'\n').any(|line| line.starts_with(DER_START)) {
        return Err("it is in DER, or a part of it is; convert that to PEM (openssl x509 -inform der)".to_owned());
    }
    let blocks = blocks(file)?;
    if let Some(label) = blocks.iter().map(Pem::tag).find(|label| WRAPPED_CERTIFICATES.contains(label)) {
        return Err(format!("unsupported block: {label}; convert it to `BEGIN CERTIFICATE` with openssl"));
    }
    Ok(blocks.into_iter().filter(|block| block.tag() == "CERTIFICATE").map(Pem::into_contents).collect())
}

/// The first private key, in PKCS#1, PKCS#8 or SEC 1.
pub fn private_key(file: &[u8]) -> Result<Pem, String> {
    let key = blocks(file)?.into_iter().find(|block| block.tag().ends_with("PRIVATE KEY"));
    match key {
        Some(key) if ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"].contains(&key.tag()) => Ok(key),
        Some(key) if key.tag() == "ENCRYPTED PRIVATE KEY" => Err(ENCRYPTED.to_owned()),
        _ => Err("no private key; expected `BEGIN PRIVATE KEY`, `RSA PRIVATE KEY` or `EC PRIVATE KEY`".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(label: &str, byte: u8) -> String {
        Pem::new(label, [byte; 100]).to_string().replace("\r\n", "\n")
    }

    fn utf16(text: &str) -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn bundle_is_read_whole_in_every_form() {
        let [one, two] = [1, 2].map(|byte| block("CERTIFICATE", byte));
        let both = format!("{one}{two}");
        let disabled: String = block("CERTIFICATE", 3).lines().map(|line| format!("# {line}\n")).collect();
        let forms = [
            format!("\u{feff}{one}\u{feff}{two}").into_bytes(),
            format!("{}{}", one.trim(), two.trim()).into_bytes(),
            format!("{one}{disabled}{}{two}", block("PRIVATE KEY", 4)).into_bytes(),
            both.replace('\n', "\r\n").into_bytes(),
            both.replace('\n', "\r").into_bytes(),
            both.replace('\n', " \n\n    ").into_bytes(),
            utf16(&both),
            [one.as_bytes(), &utf16(&two)].concat(),
            [b"friendlyName: caf\xe9\n", both.as_bytes()].concat(),
        ];
        for form in forms {
            assert_eq!(certificates(&form), Ok(vec![vec![1; 100], vec![2; 100]]), "{}", form.escape_ascii());
        }
    }

    #[test]
    fn bundle_with_an_unreadable_block_is_rejected() {
        let [one, two] = [1, 2].map(|byte| block("CERTIFICATE", byte));
        assert!(certificates(&[one.as_bytes(), b"\x30\x82\x01\x02"].concat()).unwrap_err().contains("DER"));
        assert!(certificates((one.clone() + &two.replace("-----", "\u{2014}\u{2013}")).as_bytes()).is_err());
        for bad in [&two[..60], &two[1..], &two[40..], &two.replace("AgIC", "A?IC"), &block("TRUSTED CERTIFICATE", 2)] {
            for bundle in [format!("{one}{bad}"), format!("{bad}\n{one}")] {
                assert!(certificates(bundle.as_bytes()).is_err(), "{bundle}");
            }
        }
    }

    #[test]
    fn private_key_is_found_or_the_cause_is_named() {
        let with_parameters = block("EC PARAMETERS", 1) + &block("EC PRIVATE KEY", 2);
        assert_eq!(private_key(with_parameters.as_bytes()).unwrap().contents(), [2; 100]);
        let traditional = block("RSA PRIVATE KEY", 1).replacen('\n', "\nProc-Type: 4,ENCRYPTED\nDEK-Info: x\n\n", 1);
        for encrypted in [traditional, block("ENCRYPTED PRIVATE KEY", 1)] {
            assert_eq!(private_key(encrypted.as_bytes()).unwrap_err(), ENCRYPTED);
        }
        assert!(private_key(block("CERTIFICATE", 1).as_bytes()).unwrap_err().starts_with("no private key"));
    }
}
