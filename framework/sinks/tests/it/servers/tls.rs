//! TLS and authentication with both servers.

use std::fs;

use duractor_sinks::{ConfigError, postgres::Postgres, valkey::Valkey};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::{
    postgres::Database,
    postgres_server::{PASSWORD, PostgresServer},
    valkey::{self, ValkeyServer},
};
use crate::contract::{Backend, Rig, tally::Tally};

type Authority = CertifiedIssuer<'static, KeyPair>;

fn parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

fn authority(name: &str) -> Authority {
    let mut parameters = parameters(name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
}

/// Returns a certificate and its key as PEM.
fn issue(authority: &Authority, name: &str) -> (String, String) {
    let key = KeyPair::generate().unwrap();
    (parameters(name).signed_by(&key, authority).unwrap().pem(), key.serialize_pem())
}

/// Connects, and returns whether the session is encrypted.
async fn is_encrypted(address: &str) -> Result<bool, String> {
    let database = Postgres::new(address).map_err(|error| error.to_string())?;
    let client = database.connect().await.map_err(|error| format!("{error:?}"))?;
    let sql = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    Ok(client.query_one(sql, &[]).await.unwrap().get(0))
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn sslmode_means_what_it_does_in_libpq() {
    let mut server = PostgresServer::start().await;
    let (url, ip, port) = (server.url(), server.address.ip(), server.address.port());
    assert_eq!(is_encrypted(&url).await, Ok(false));
    assert!(is_encrypted(&format!("{url}?sslmode=require")).await.is_err());

    let trusted = authority("trusted");
    let root = server.write("root.pem", &trusted.pem()).display().to_string();
    let other = server.write("other.pem", &authority("other").pem()).display().to_string();
    let (certificate, key) = issue(&trusted, "db.test");
    server.write("data/server.crt", &certificate);
    server.write("data/server.key", &key);
    let (certificate, key) = issue(&trusted, "mutual");
    let (certificate, key) = (server.write("c.pem", &certificate), server.write("c.key", &key));
    let identity = format!("sslcert={} sslkey={}", certificate.display(), key.display());
    server.client().await.batch_execute("CREATE ROLE mutual LOGIN").await.unwrap();
    server.write("data/pg_hba.conf", "hostssl all mutual all cert\nhost all tester all password");
    server.configure(&format!("ssl = on\nssl_ca_file = '{root}'"));
    server.kill();
    server.run().await;

    // With `hostaddr`, the host is only the name to verify, and is not looked up.
    let base = format!("hostaddr={ip} port={port} dbname=postgres user=tester password={PASSWORD}");
    let full = format!("host=db.test sslmode=verify-full sslrootcert={root}");
    let cases = [
        ("host=db.test sslmode=disable".to_owned(), Ok(false)),
        ("host=wrong.test".to_owned(), Ok(true)),
        ("host=wrong.test sslmode=require".to_owned(), Ok(true)),
        (format!("host=db.test sslmode=require sslrootcert={other}"), Err("UnknownIssuer")),
        (format!("host=wrong.test sslmode=verify-ca sslrootcert={root}"), Ok(true)),
        (format!("host=db.test sslmode=verify-ca sslrootcert={other}"), Err("UnknownIssuer")),
        (format!("host=wrong.test sslmode=verify-full sslrootcert={root}"), Err("NotValidForName")),
        (full.clone(), Ok(true)),
        ("host=db.test sslrootcert=system".to_owned(), Err("UnknownIssuer")),
        ("host=db.test sslrootcert=system sslmode=require".to_owned(), Err("verify-full")),
        (format!("{full}.missing"), Err("cannot read")),
        (format!("{full} user=mutual"), Err("client certificate")),
        (format!("{full} user=mutual {identity}"), Ok(true)),
    ];
    for (parameters, expected) in cases {
        match (is_encrypted(&format!("{base} {parameters}")).await, expected) {
            (Err(error), Err(text)) => assert!(error.contains(text), "{parameters}: {error}"),
            (found, expected) => assert_eq!(found, expected.map_err(str::to_owned), "{parameters}"),
        }
    }

    // OpenSSL's self-signed certificates are authorities.
    let own = authority("db.test");
    server.write("data/server.crt", &own.pem());
    server.write("data/server.key", &own.key().serialize_pem());
    server.write("root.pem", &own.pem());
    server.write("data/pg_hba.conf", "host all tester all scram-sha-256");
    server.kill();
    server.run().await;
    let mut database = Database::new(server).await;
    database.sinks = Postgres::new(&format!("{base} {full} channel_binding=require")).unwrap();
    let mut rig = Rig::start(&database, "encrypted").await;
    rig.add_to_all(1).await;
    rig.finish().await;

    database.sinks = Postgres::new(&format!("{base} {full} password=mistyped")).unwrap();
    let rig = Rig::start(&database, "refused").await;
    let error = rig.error_with("password authentication failed").await;
    assert!(!format!("{error} {:?} {:?}", database.sinks, rig.sink).contains("mistyped"));
    rig.node.shutdown().await;
}

#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn valkey_verifies_the_server() {
    let (mut server, trusted) = (ValkeyServer::create(), authority("trusted"));
    let ((certificate, key), root) =
        (issue(&trusted, &server.address.ip().to_string()), trusted.pem());
    let options = format!("--port 0 --tls-port {}", server.address.port());
    server.options = options.split(' ').map(str::to_owned).collect();
    for (name, pem) in [("cert", &certificate), ("key", &key), ("ca-cert", &root)] {
        fs::write(server.dir.path().join(name), pem).unwrap();
        server.options.extend([format!("--tls-{name}-file"), name.to_owned()]);
    }
    server.revive().await;

    let url = format!("rediss://:{}@{}", valkey::PASSWORD, server.address);
    let client = issue(&trusted, "client");
    let identity = Some((client.0.as_bytes(), client.1.as_bytes()));
    let open = |url: &str, root: &str| Valkey::with_certificates(url, root.as_bytes(), identity);
    for (refused, reason) in [
        (open(&url, &authority("other").pem()), "UnknownIssuer"),
        (open(&url.replace(valkey::PASSWORD, "test-mistyped"), &root), "WRONGPASS"),
    ] {
        let error = refused.unwrap().cache::<Tally>("tls").get("a").await.unwrap_err().to_string();
        assert!(error.contains(reason) && !error.contains("test-"), "{error}");
    }
    assert!(matches!(open(&url.replace("rediss", "redis"), &root), Err(ConfigError::Tls(_))));
    assert!(!Valkey::new("redis://:secret@host:x").unwrap_err().to_string().contains("secret"));

    server.valkey = open(&url, &root).unwrap();
    let mut rig = Rig::start(&server, "tls").await;
    rig.add_to_all(1).await;
    rig.finish().await;
}
