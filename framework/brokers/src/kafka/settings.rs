//! Converting the configuration into settings of librdkafka.

use duractor::config::KafkaSection;
use rdkafka::{ClientConfig, error::KafkaError};

use crate::settings::SettingError;

/// The beginnings of the settings that cannot break a guarantee. All others are ignored, so that a
/// file that was written for another program, or a new setting of librdkafka, cannot either.
const HARMLESS: &[&str] = &[
    // Connections and security
    "api.version.request.timeout.ms",
    "bootstrap.servers",
    "broker.address.",
    "client.",
    "connections.max.idle.ms",
    "enable.sasl.",
    "enable.ssl.",
    "https.",
    "metadata.",
    "reconnect.",
    "retry.backoff.",
    "sasl.",
    "security.protocol",
    "socket.",
    "ssl.",
    "topic.metadata.",
    // Tuning
    "batch.",
    "compression.",
    "fetch.",
    "linger.ms",
    "max.partition.fetch.bytes",
    "message.copy.max.bytes",
    "message.max.bytes",
    "partitioner",
    "queued.",
    "receive.message.max.bytes",
    "request.timeout.ms",
    // Diagnosis
    "debug",
    "enable.metrics.push",
    "plugin.library.paths",
];

pub(super) fn of<'a>(
    section: &KafkaSection,
    properties: impl IntoIterator<Item = (&'a str, &'a str)>,
    has_tokens: bool,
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
    if has_tokens {
        config.set("sasl.mechanism", "OAUTHBEARER");
    }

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
    if config.get("sasl.oauthbearer.method").is_some_and(|it| it.eq_ignore_ascii_case("oidc")) {
        config.set("sasl.mechanism", "OAUTHBEARER");
    }
    if config.get("security.protocol").is_none() {
        let sasl = if config.get("sasl.mechanism").is_some() { "sasl_" } else { "" };
        config.set("security.protocol", [sasl, if has_tls { "ssl" } else { "plaintext" }].concat());
    }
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
        "queue.buffering.max.ms" => "linger.ms",
        "compression.codec" => "compression.type",
        "fetch.message.max.bytes" => "max.partition.fetch.bytes",
        name => name,
    };
    let is_harmless = HARMLESS.iter().any(|it| name.starts_with(it));
    match ClientConfig::new().set(name, value).create_native_config() {
        // A random partition for each message would put an entity's events out of order.
        Ok(_) if is_harmless && (name, value) != ("partitioner", "random") => {
            config.set(name, value);
            Ok(())
        }
        Ok(_) => {
            tracing::warn!(name, "ignoring a Kafka setting that Duractor chooses itself");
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
