//! Tests of keys, providers and envelopes.

use std::{collections::BTreeSet, time::Duration};

use super::*;
use crate::env::Env;

const HEX: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1bfbff1e1f";
const BASE64: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaG/v/Hh8=";

fn key() -> MasterKey {
    MasterKey::parse("test", HEX.as_bytes()).unwrap().remove(0)
}

fn keyring(provider: impl KeyProvider) -> Keyring {
    Keyring::new(provider, &Env::production()).unwrap()
}

#[test]
fn usual_key_files_give_the_same_key() {
    let raw = key().bytes.to_vec();
    let utf16 = format!("\u{feff}{HEX}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let texts = [
        format!("{HEX}\n"),
        format!("\u{feff}{}\r\n", HEX.to_uppercase()),
        format!("# production\n\n  0x{HEX} # current\n"),
        format!("{BASE64}\n"),
        format!("\"{BASE64}\""),
        BASE64.replace('/', "_").replace('=', ""),
    ];
    let binary = [utf16, [&raw[..], b"\n"].concat(), [&raw[..], b"\r\n"].concat(), raw];
    for contents in texts.map(String::into_bytes).into_iter().chain(binary) {
        let keys = MasterKey::parse("test", &contents).unwrap();
        assert_eq!(keys.iter().map(MasterKey::expose_hex).collect::<Vec<_>>(), [HEX]);
    }
}

#[test]
fn bad_keys_are_rejected_without_being_shown() {
    let cases = [
        (String::new(), "there is no key"),
        ("# none\n".into(), "there is no key"),
        (HEX[..32].into(), "has 16 bytes"),
        (HEX[..63].into(), "64 hexadecimal digits"),
        (format!("{HEX}\n{HEX}00"), "line 2: the key has 33 bytes"),
        ("correct horse battery staple 123".into(), "passphrase"),
        ("ab".repeat(32), "weak"),
        ("\0".repeat(32), "weak"),
        ("\0".repeat(40), "40 bytes of binary data"),
    ];
    for (contents, reason) in cases {
        let error = MasterKey::parse("test", contents.as_bytes()).unwrap_err();
        let text = error.to_string();
        assert!(error.is_key_problem() && text.contains(reason), "{text}");
        assert!(!text.contains(&HEX[..16]) && !text.contains("horse"), "{text}");
    }
    let errors = [
        FileKeys::new(HEX).keys().unwrap_err(),
        EnvKeys::new(BASE64).keys().unwrap_err(),
        CommandKeys::new(format!("echo denied KEY={HEX} >&2; exit 3")).keys().unwrap_err(),
    ];
    let shown = format!("{errors:?} {:?} {:?}", key(), keyring(key()));
    assert!(shown.contains("exit status: 3: denied <hidden>"), "{shown}");
    assert!(!shown.contains(HEX) && !shown.contains(BASE64), "{shown}");
}

#[test]
fn command_supplies_keys_or_times_out() {
    assert_eq!(keyring(CommandKeys::new(format!("echo {BASE64}"))).current(), key().id());
    let slow = CommandKeys::new("exec sleep 60").timeout(Duration::from_millis(20));
    assert!(slow.keys().unwrap_err().to_string().contains("did not finish"));
    let endless = CommandKeys::new("exec yes").keys().unwrap_err();
    assert!(endless.to_string().contains("64 KiB"), "{endless}");
}

#[test]
fn damage_and_wrong_keys_are_told_apart() {
    let envelope = keyring(key()).seal(b"name", b"text").unwrap();
    let (right, wrong) =
        (keyring(key()), keyring(MasterKey::generate(&Env::production()).unwrap()));
    assert_eq!(right.open(b"name", &envelope).unwrap(), b"text");
    assert_eq!(right.open(b"other", &envelope), Err(EncryptionError::Damaged));
    let expected = EncryptionError::WrongKey { needed: key().id(), available: wrong.key_ids() };
    assert_eq!(wrong.open(b"name", &envelope), Err(expected));
    for bit in 0..envelope.len() * 8 {
        let mut flipped = envelope.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(right.open(b"name", &flipped), Err(EncryptionError::Damaged), "bit {bit}");
        assert_eq!(right.open(b"name", &envelope[..bit / 8]), Err(EncryptionError::Damaged));
    }
}

/// Every load of a data key stands for a restart, or for a copy of the directory.
#[test]
fn nonces_differ_across_loads_of_one_key() {
    let keyring = keyring(key());
    let (_, wrapped) = keyring.new_data_key().unwrap();
    let mut nonces = BTreeSet::new();
    for _ in 0..50 {
        let key = Keyring::unwrap_key(Some(&keyring), &wrapped).unwrap();
        for _ in 0..50 {
            let mut message = [0; TRAILER_BYTES];
            key.seal(b"", &mut message);
            assert!(nonces.insert(message[..12].to_vec()));
        }
    }
}

#[test]
fn failed_reload_keeps_keys_and_removed_keys_still_decrypt() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, HEX).unwrap();
    let keyring = keyring(FileKeys::new(file.path()));
    let old = keyring.seal(b"", b"old").unwrap();
    std::fs::write(&file, "").unwrap();
    assert_eq!(keyring.reload().err(), Some(keyring.problem().unwrap()));
    assert_eq!(keyring.current(), key().id());

    let new = MasterKey::generate(&Env::production()).unwrap();
    std::fs::write(&file, new.expose_hex()).unwrap();
    keyring.reload().unwrap();
    assert_eq!((keyring.key_ids(), keyring.problem()), (vec![new.id()], None));
    assert_eq!(Keyring::key_of(&keyring.seal(b"", b"new").unwrap()), Some(new.id()));
    assert_eq!(keyring.open(b"", &old).unwrap(), b"old");
}

/// These bytes are in users' backups. Never change them.
#[test]
fn golden_envelope_opens() {
    let hex = "444b4531c391c70e1bfe2b2d142451ac64d86230686f679c99d284f3bdfa7fcb5493c56d\
               ec9f856ec5c3784bf3367578135a0b22dacc68aaec29224ff0c128f04c8639f711841226\
               b0a37c4f29a96fc3030dd3e822f99bd45a001c8387fe07157ab3b94ce1c24e8002eb8e3f";
    let envelope = data_encoding::HEXLOWER.decode(hex.as_bytes()).unwrap();
    assert_eq!(keyring(key()).open(b"name", &envelope).unwrap(), b"text");
}
