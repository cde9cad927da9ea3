//! TLS and client certificates on the admin port.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use crate::prelude::*;

/// Writes `ca.pem`, and a certificate and key for the server and for each of two clients.
pub(crate) fn issue(dir: &Path) -> impl Fn(&str) -> (PathBuf, PathBuf) {
    let files =
        move |name: &str| (dir.join(format!("{name}.pem")), dir.join(format!("{name}.key")));
    let (mut ca, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    std::fs::write(files("ca").0, ca.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(ca, key);
    for name in ["server", "prometheus", "stranger"] {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        std::fs::write(files(name).0, params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
        std::fs::write(files(name).1, key.serialize_pem()).unwrap();
    }
    files
}

#[tokio::test]
async fn certificates_identify_users_and_reload() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (files, foreign) = (issue(dir.path()), issue(other.path()));
    let path = |name| dir.path().join(name).display().to_string();
    let users = "[[user]]\nname = 'scraper'\nrole = 'viewer'\ncertificate = 'prometheus'";
    std::fs::write(path("users.toml"), users).unwrap();
    let settings = [
        ("admin.users_file", &*path("users.toml")),
        ("admin.tls_cert", &path("server.pem")),
        ("admin.tls_key", &path("server.key")),
        ("admin.client_ca", &path("ca.pem")),
    ];
    let served = standalone(&settings, |node| node).await;
    let connect = |identity| client(&ClientTls { ca: Some(files("ca").0), identity }).unwrap();
    let whoami = || Request::get(format!("https://{}/api/v1/whoami", served.address));
    let plain = || whoami().body(Body::empty()).unwrap();
    let with_token = whoami().header("authorization", format!("Bearer {ROOT}"));

    let old = connect(Some(files("prometheus")));
    assert_eq!(send(&old, plain()).await.body["name"], "scraper");
    assert_eq!(send(&connect(Some(files("stranger"))), plain()).await.status, 401);
    assert_eq!(send(&connect(None), plain()).await.status, 401);
    assert_eq!(send(&connect(None), with_token.body(Body::empty()).unwrap()).await.status, 200);
    assert!(connect(Some(foreign("prometheus"))).request(plain()).await.is_err());

    drop(issue(dir.path()));
    until(async || connect(Some(files("prometheus"))).request(plain()).await.is_ok()).await;
    served.node.shutdown().await;
}
