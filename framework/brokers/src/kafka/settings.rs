//! Converting the configuration into settings of librdkafka.

use duractor::config::KafkaSection;
use rdkafka::{ClientConfig, error::KafkaError};

use crate::settings::SettingError;

pub(super) fn of<'a>(
    section: &KafkaSection,
    properties: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<ClientConfig, SettingError> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", section.servers.join(",")).set("client.id", "duractor");
    let mut has_tls = section.tls;
    for (key, path, name) in [
        ("kafka.ca", &section.ca, "ssl.ca.location"),
        ("kafka.cert", &section.cert, "ssl.certificate.location"),
        ("kafka.key", &section.key, "ssl.key.location"),
    ] {
        // Each new client reads the files again, so they can be renewed.
        if SettingError::read(key, path)?.is_some() {
            config.set(name, path.to_string_lossy());
            has_tls = true;
        }
    }
    if section.cert.as_os_str().is_empty() != section.key.as_os_str().is_empty() {
        return Err(SettingError::new("kafka.cert", "set both it and kafka.key, or neither"));
    }
    let (has_sasl, password) = (!section.username.is_empty(), section.password.expose());
    if has_sasl == password.is_empty() {
        return Err(SettingError::new(
            "kafka.username",
            "set both it and kafka.password, or neither",
        ));
    }
    if has_sasl {
        config.set("sasl.mechanism", section.mechanism.to_uppercase());
        config.set("sasl.username", &section.username).set("sasl.password", password);
    }
    let transport = if has_tls { "ssl" } else { "plaintext" };
    config.set("security.protocol", format!("{}{transport}", if has_sasl { "sasl_" } else { "" }));

    let file = SettingError::read("kafka.properties_file", &section.properties_file)?;
    for (number, line) in (1..).zip(file.iter().flat_map(|it| it.lines()).map(str::trim)) {
        if !line.is_empty() && !line.starts_with(['#', '!']) {
            // As in Java, a name ends at the first of these.
            let invalid = || {
                SettingError::new("kafka.properties_file", format!("line {number} has no value"))
            };
            let (name, _) = line.split_once(['=', ':', ' ', '\t']).ok_or_else(invalid)?;
            let value = line[name.len()..].trim_start();
            set(&mut config, name, value.strip_prefix(['=', ':']).unwrap_or(value).trim())?;
        }
    }
    properties.into_iter().try_for_each(|(name, value)| set(&mut config, name, value))?;
    if config.get("bootstrap.servers").is_none_or(str::is_empty) {
        return Err(SettingError::new("kafka.servers", "give at least one HOST:PORT"));
    }
    Ok(config)
}

/// Adds a setting of librdkafka, after checking it.
fn set(config: &mut ClientConfig, name: &str, value: &str) -> Result<(), SettingError> {
    // The client applies its settings in no order, so each must have one name.
    let name = match name {
        "metadata.broker.list" => "bootstrap.servers",
        "sasl.mechanisms" => "sasl.mechanism",
        "request.required.acks" => "acks",
        "delivery.timeout.ms" => "message.timeout.ms",
        "fetch.message.max.bytes" => "max.partition.fetch.bytes",
        name => name,
    };
    match ClientConfig::new().set(name, value).create_native_config() {
        Ok(_) => {
            config.set(name, value);
            Ok(())
        }
        Err(KafkaError::ClientConfig(_, reason, ..))
            if value.is_empty() || !reason.contains(value) =>
        {
            Err(SettingError::new(name, reason))
        }
        Err(_) => Err(SettingError::new(name, "librdkafka does not accept this name or value")),
    }
}
