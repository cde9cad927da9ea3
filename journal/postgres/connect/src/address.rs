//! The meaning of a connection string's parameters.
//!
//! Errors name only known parameters, because any other part of a malformed string may be part of
//! the password.

use std::{collections::BTreeMap, net::IpAddr, str::FromStr, time::Duration};

use tokio_postgres::{
    Config,
    config::{SslMode, TargetSessionAttrs},
};

use crate::{
    error::ConfigError,
    syntax::{self, Parameters},
    tls::{Mode, TlsOptions},
};

/// The default of `connect_timeout`, which applies to each host.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default of `keepalives_idle`.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// The default of `host`, as in the libpq of most Linux distributions.
const SOCKET_DIRECTORY: &str = "/var/run/postgresql";
pub(crate) const MAX_HOSTS: usize = 64;

/// The parameters that tokio-postgres interprets.
const DELEGATED: &str = "user dbname options application_name sslnegotiation connect_timeout \
    tcp_user_timeout keepalives keepalives_idle keepalives_interval keepalives_retries \
    channel_binding load_balance_hosts";
/// The parameters that this module interprets, and those that make no difference to this client.
/// For example, it always uses UTF-8.
const ACCEPTED: &str = "host hostaddr port password passfile target_session_attrs sslmode \
    sslrootcert sslcert sslkey ssl requiressl keepalives_count fallback_application_name \
    client_encoding sslcompression krbsrvname gsslib gssdelegation max_protocol_version";
/// The other parameters of libpq, with the values that this client can honor.
const RESTRICTED: [(&str, &str); 20] = [
    ("gssencmode", "disable prefer"),
    ("min_protocol_version", "3.0"),
    ("oauth_client_id", ""),
    ("oauth_client_secret", ""),
    ("oauth_issuer", ""),
    ("oauth_scope", ""),
    ("replication", "false off no 0"),
    ("require_auth", ""),
    ("requirepeer", ""),
    ("scram_client_key", ""),
    ("scram_server_key", ""),
    ("service", ""),
    ("ssl_max_protocol_version", "TLSv1.3"),
    ("ssl_min_protocol_version", "TLSv1 TLSv1.1 TLSv1.2 TLSv1.3"),
    ("sslcertmode", "allow disable"),
    ("sslcrl", ""),
    ("sslcrldir", ""),
    ("sslkeylogfile", ""),
    ("sslpassword", ""),
    ("sslsni", "0 1"),
];
/// The environment variables that supply omitted parameters.
const VARIABLES: [(&str, &str); 6] = [
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
];
/// The variables that apply only if the string names no host, since they describe another server.
const SERVER_VARIABLES: [(&str, &str); 4] =
    [("host", "PGHOST"), ("port", "PGPORT"), ("user", "PGUSER"), ("dbname", "PGDATABASE")];

/// One of a connection string's hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Server {
    /// A name, an IP address, or the directory of a Unix socket.
    pub(crate) host: String,
    pub(crate) ip: Option<IpAddr>,
    pub(crate) port: u16,
}

impl Server {
    pub(crate) fn is_socket(&self) -> bool {
        self.ip.is_none() && self.host.starts_with('/')
    }

    pub(crate) fn add_to(&self, config: &mut Config) {
        config.host(&self.host).port(self.port);
        if let Some(ip) = self.ip {
            config.hostaddr(ip);
        }
    }
}

/// A parsed connection string.
pub(crate) struct Address {
    /// The settings that all servers share.
    pub(crate) config: Config,
    pub(crate) servers: Vec<Server>,
    pub(crate) prefers_standby: bool,
    pub(crate) passfile: Option<String>,
    pub(crate) tls: TlsOptions,
}

fn lists(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it.eq_ignore_ascii_case(word))
}

fn is_known(name: &str) -> bool {
    let mut names =
        DELEGATED.split(' ').chain(ACCEPTED.split(' ')).chain(RESTRICTED.map(|it| it.0));
    names.any(|it| it == name)
}

fn invalid(name: &str) -> ConfigError {
    ConfigError::address(format!("invalid value for option `{name}`"))
}

/// The parameters that have a value.
struct Values(BTreeMap<String, Vec<u8>>);

impl Values {
    /// Lets later values replace earlier ones. Only a repeated `host` adds to the list.
    fn new(base: Parameters, rest: Parameters) -> Result<Self, ConfigError> {
        if let Some(n) = rest.iter().position(|(name, _)| !is_known(name)) {
            return Err(ConfigError::address(format!("parameter {} is unknown", n + 1)));
        }
        let all = |name: &str| -> Vec<_> {
            rest.iter().filter(|it| it.0 == name).map(|it| it.1.clone()).collect()
        };
        let is_list = all("host").len() > 1 || all("hostaddr").len() > 1;
        let joined = ["host", "hostaddr", "port"].into_iter().filter(|it| !all(it).is_empty());
        let joined = joined.filter(|_| is_list).map(|it| (it.to_owned(), all(it).join(&b',')));
        let mut values = BTreeMap::<String, Vec<u8>>::new();
        values.extend(base.into_iter().chain(rest.clone()).chain(joined));
        values.retain(|_, value| !value.is_empty());
        Ok(Self(values))
    }

    fn get(&self, name: &str) -> Result<Option<&str>, ConfigError> {
        self.0.get(name).map(|it| str::from_utf8(it).map_err(|_| invalid(name))).transpose()
    }

    fn owned(&self, name: &str) -> Result<Option<String>, ConfigError> {
        Ok(self.get(name)?.map(str::to_owned))
    }

    /// Returns the elements of a list, of which empty ones are `None`.
    fn list<T: FromStr>(&self, name: &str) -> Result<Vec<Option<T>>, ConfigError> {
        let element = |text: &str| match text.trim() {
            "" => Ok(None),
            text => text.parse().map(Some).map_err(|_| invalid(name)),
        };
        self.get(name)?.into_iter().flat_map(|it| it.split(',')).map(element).collect()
    }

    fn or_insert(&mut self, name: &str, value: Option<String>) {
        if let Some(value) = value {
            self.0.entry(name.to_owned()).or_insert(value.into_bytes());
        }
    }

    fn check_restricted(&self) -> Result<(), ConfigError> {
        for (name, allowed) in RESTRICTED {
            if self.get(name)?.is_some_and(|value| !lists(allowed, value)) {
                return Err(ConfigError::address(match allowed {
                    "" => format!("{name} is not supported; remove it"),
                    _ => format!("{name} is supported only with the values: {allowed}"),
                }));
            }
        }
        Ok(())
    }

    fn servers(&self) -> Result<Vec<Server>, ConfigError> {
        let hosts = self.list::<String>("host")?;
        let ips = self.list::<IpAddr>("hostaddr")?;
        let ports = self.list::<u16>("port")?;
        let count = hosts.len().max(ips.len()).max(1);
        if count > MAX_HOSTS {
            return Err(ConfigError::address(format!("it has more than {MAX_HOSTS} hosts")));
        }
        let fits = |length| length == 0 || length == count;
        if !fits(hosts.len()) || !fits(ips.len()) || !(fits(ports.len()) || ports.len() == 1) {
            return Err(ConfigError::address("host, hostaddr and port differ in length"));
        }
        let server = |n: usize| {
            let ip = ips.get(n).copied().flatten();
            let host = hosts.get(n).cloned().flatten().or(ip.map(|ip| ip.to_string()));
            let port = ports.get(n).or(ports.first()).copied().flatten().unwrap_or(5432);
            Server { host: host.unwrap_or_else(|| SOCKET_DIRECTORY.into()), ip, port }
        };
        Ok((0..count).map(server).collect())
    }

    fn config(&self) -> Result<Config, ConfigError> {
        let mut pairs = String::new();
        for name in DELEGATED.split(' ') {
            let Some(value) = self.get(name)? else { continue };
            let pair = format!("{name}='{}' ", value.replace('\\', r"\\").replace('\'', r"\'"));
            pair.parse::<Config>().map_err(|_| invalid(name))?;
            pairs += &pair;
        }
        let mut config: Config = pairs.parse().map_err(|_| invalid("options"))?;
        if let Some(password) = self.0.get("password") {
            config.password(password);
        }
        // A primary that is read-only by default counts as a standby.
        config.target_session_attrs(match self.get("target_session_attrs")? {
            None | Some("any" | "prefer-standby") => TargetSessionAttrs::Any,
            Some("read-write" | "primary") => TargetSessionAttrs::ReadWrite,
            Some("read-only" | "standby") => TargetSessionAttrs::ReadOnly,
            Some(_) => return Err(invalid("target_session_attrs")),
        });
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT);
        }
        if config.get_keepalives_idle() == Config::new().get_keepalives_idle() {
            config.keepalives_idle(KEEPALIVE);
        }
        Ok(config)
    }

    fn tls(&self, home: Option<String>) -> Result<TlsOptions, ConfigError> {
        let root = self.owned("sslrootcert")?;
        let sends_certificate = !self.get("sslcertmode")?.is_some_and(|it| lists("disable", it));
        Ok(TlsOptions {
            mode: match self.get("sslmode")? {
                Some(mode) => Mode::parse(mode)?,
                None if root.as_deref() == Some("system") => Mode::VerifyFull,
                None => Mode::Prefer,
            },
            root,
            certificate: self.owned("sslcert")?.filter(|_| sends_certificate),
            key: self.owned("sslkey")?.filter(|_| sends_certificate),
            home,
            needs_tls13: self
                .get("ssl_min_protocol_version")?
                .is_some_and(|it| lists("TLSv1.3", it)),
            sends_name: self.get("sslsni")? != Some("0"),
        })
    }
}

/// Parses a connection string. `variable` looks up an environment variable.
pub(crate) fn parse(
    text: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Address, ConfigError> {
    let (base, rest) = syntax::split(text, is_known)?;
    let mut values = Values::new(base, rest)?;
    values.check_restricted()?;
    if values.get("ssl")?.is_some_and(|it| it != "true") {
        return Err(invalid("ssl"));
    }
    let requires_tls = values.0.contains_key("ssl") || values.get("requiressl")? == Some("1");
    values.or_insert("sslmode", requires_tls.then(|| "require".into()));
    values.or_insert("keepalives_retries", values.owned("keepalives_count")?);
    values.or_insert("application_name", values.owned("fallback_application_name")?);
    values.or_insert("application_name", Some("duractor".into()));
    let has_host = values.0.contains_key("host") || values.0.contains_key("hostaddr");
    for (name, source) in VARIABLES.iter().chain(SERVER_VARIABLES.iter().filter(|_| !has_host)) {
        values.or_insert(name, variable(source));
    }
    values.or_insert("passfile", variable("HOME").map(|home| format!("{home}/.pgpass")));

    let mut config = values.config()?;
    let servers = values.servers()?;
    let tls = values.tls(variable("HOME"))?;
    config.ssl_mode(match tls.mode {
        // As in libpq, a Unix socket never uses TLS.
        _ if servers.iter().all(Server::is_socket) => SslMode::Disable,
        Mode::Disable => SslMode::Disable,
        Mode::Prefer => SslMode::Prefer,
        Mode::Require | Mode::VerifyCa | Mode::VerifyFull => SslMode::Require,
    });
    let prefers_standby = values.get("target_session_attrs")? == Some("prefer-standby");
    Ok(Address { config, servers, prefers_standby, passfile: values.owned("passfile")?, tls })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Address {
        parse(text, |_| None).unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    /// Shows the user, password, servers and database.
    fn summary(Address { config, servers, .. }: &Address) -> String {
        let servers: Vec<_> = servers.iter().map(|it| format!("{} {}", it.host, it.port)).collect();
        let password = String::from_utf8_lossy(config.get_password().unwrap_or_default());
        let [user, database] = [config.get_user(), config.get_dbname()].map(|it| it.unwrap_or(""));
        format!("{user}|{password}|{}|{database}", servers.join(","))
    }

    #[test]
    fn both_formats_give_the_same_settings() {
        for text in [
            "postgres://ann:a%20'?+b@db:6000/shop?sslmode=verify-ca&sslrootcert=/a%20b+c&options=-c%20x%3D1",
            r"host=db port = 6000 user=ann password='a \'?+b' dbname=shop sslmode=verify-ca sslrootcert=/a\ b+c options='-c x=1'",
        ] {
            let address = parsed(text);
            assert_eq!(summary(&address), "ann|a '?+b|db 6000|shop");
            let Address { config, tls, .. } = address;
            assert_eq!(config.get_options(), Some("-c x=1"));
            assert_eq!(config.get_ssl_mode(), SslMode::Require);
            assert_eq!((tls.mode, tls.root.as_deref()), (Mode::VerifyCa, Some("/a b+c")));
        }
    }

    #[test]
    fn the_forms_of_libpq_are_accepted() {
        for (text, expected) in [
            ("postgresql://", "||/var/run/postgresql 5432|"),
            ("dbname=shop host=''", "||/var/run/postgresql 5432|shop"),
            ("postgres://db/shop?port=6000", "||db 6000|shop"),
            ("postgres://a,b/shop?port=6000&client_encoding=LATIN1", "||a 6000,b 6000|shop"),
            ("postgres://a:1,[::1]:2,c?target_session_attrs=primary", "||a 1,::1 2,c 5432|"),
            ("postgres:///shop?host=a,b&port=1,2", "||a 1,b 2|shop"),
            ("postgres://old:1/shop?host=%2Ftmp&dbname=new", "||/tmp 1|new"),
            ("postgres://%2Ftmp/shop?gssencmode=disable&keepalives_count=3&", "||/tmp 5432|shop"),
            ("postgres://db:1/shop?user=ann@corp&password=a@b", "ann@corp|a@b|db 1|shop"),
            ("postgres://db?user=ann@corp", "ann@corp||db 5432|"),
            ("postgres://ann@db/shop?application_name=a@b", "ann||db 5432|shop"),
            ("postgres://db:1/a@b", "||db 1|a@b"),
            ("hostaddr=127.0.0.1 port=1 port=2 sslsni=0", "||127.0.0.1 2|"),
            // libpq reads these differently, but deployments depend on them.
            ("postgres://ann:/a%z@db/shop", "ann|/a%z|db 5432|shop"),
            ("postgres://ann:12/a@db/shop", "ann|12/a|db 5432|shop"),
            ("host=a port=1 host=b port=2", "||a 1,b 2|"),
        ] {
            assert_eq!(summary(&parsed(text)), expected, "{text}");
        }
        assert_eq!(parsed("postgres://db?ssl=true").tls.mode, Mode::Require);
        let primary = parsed("host=db target_session_attrs=primary").config;
        assert_eq!(primary.get_target_session_attrs(), TargetSessionAttrs::ReadWrite);
    }

    #[test]
    fn the_string_overrides_the_environment() {
        let variable = |name: &str| match name {
            "PGPASSWORD" => Some("outer".to_owned()),
            "PGSSLMODE" => Some("require".to_owned()),
            "PGHOST" => Some("far".to_owned()),
            "PGPORT" => Some("1".to_owned()),
            _ => None,
        };
        for (text, expected, mode) in [
            ("postgres://ann@db", "ann|outer|db 5432|", Mode::Require),
            ("postgres://ann:inner@?sslmode=disable", "ann|inner|far 1|", Mode::Disable),
        ] {
            let address = parse(text, variable).unwrap();
            assert_eq!((&*summary(&address), address.tls.mode), (expected, mode));
        }
    }

    #[test]
    fn errors_give_the_cause_without_quoting_the_string() {
        for (text, cause) in [
            ("", "expected"),
            ("mysql://ann:secret@db/shop?a=b", "expected"),
            ("postgres://ann:secret@db:port/shop", "`port`"),
            ("postgres://ann:secret/shop", "`port`"),
            ("postgres://ann:secret%00@db", "expected"),
            ("postgres://ann@db?password=a&secret=b", "parameter 2"),
            ("postgres://ann@db?sslmode=secret", "sslmode"),
            ("host=db password=my secret=x", "parameter 3"),
            ("host=db password='secret", "expected"),
            ("host=a,b,c port=1,2", "differ in length"),
            ("host=db sslpassword=secret", "sslpassword is not supported"),
            ("host=db gssencmode=require", "gssencmode is supported only"),
            (&*format!("host={}", "a,".repeat(MAX_HOSTS)), "more than 64 hosts"),
            (&*format!("password={}", "secret".repeat(3000)), "longer than"),
        ] {
            let error = parse(text, |_| None).err().unwrap();
            let shown = format!("{error} {error:?}");
            assert!(shown.contains(cause) && !shown.contains("secret"), "{text}: {error}");
        }
    }
}
