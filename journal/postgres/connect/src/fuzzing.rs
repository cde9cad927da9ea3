//! The entry point for fuzzing the parser of connection strings.

use crate::address::{self, MAX_HOSTS};

/// Parses any text, and checks that the same text survives as a password in both formats.
///
/// # Panics
///
/// Panics if a property is broken.
pub fn postgres_address(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(address) = address::parse(&text, |_| None) {
        assert!((1..=MAX_HOSTS).contains(&address.servers.len()));
        assert!(address.servers.iter().all(|it| !it.host.is_empty() && !it.host.contains('\0')));
    }
    let password: String = text.chars().filter(|c| *c != '\0').take(1000).collect();
    let encoded: String = password.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let quoted = password.replace('\\', r"\\").replace('\'', r"\'");
    for text in [
        format!("postgres://ann:{encoded}@db"),
        format!("postgres://db?password={encoded}"),
        format!("password='{quoted}' host=db"),
    ] {
        let address = address::parse(&text, |_| None).expect("the string is valid");
        assert_eq!(address.config.get_password().unwrap_or_default(), password.as_bytes());
        assert_eq!(address.servers[0].host, "db");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn random_strings_keep_the_properties() {
        let parts = "postgres://|host=|port=|user=|password=|hostaddr=|db|::1|1|%|%2F|%00|é|@|:|/|?|&|,|[|]|'|\\| |=";
        let parts: Vec<_> = parts.split('|').collect();
        let mut accepted = 0;
        for seed in 0..5000_u64 {
            let mut state = seed;
            let mut text = parts[seed as usize % 2].to_owned();
            for _ in 0..seed % 11 {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add((1 << 40) | 1);
                text += parts[(state >> 33) as usize % parts.len()];
            }
            let checked = std::panic::catch_unwind(|| super::postgres_address(text.as_bytes()));
            assert!(checked.is_ok(), "seed {seed}: {text}");
            accepted += usize::from(crate::address::parse(&text, |_| None).is_ok());
        }
        assert!((500..4500).contains(&accepted), "{accepted}");
    }
}
