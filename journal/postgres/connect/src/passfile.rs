//! libpq's password file, whose lines are `host:port:database:user:password`.

use std::{fs::File, io::Read};

use tokio_postgres::Config;

use crate::address::Server;

/// How much of the file is read.
const MAX_BYTES: u64 = 1 << 20;

/// Returns the password for a server. As in libpq, an unreadable file has none.
pub(crate) fn read(path: &str, server: &Server, config: &Config) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(MAX_BYTES).read_to_end(&mut bytes).ok()?;
    let login = std::env::var("USER").unwrap_or_default();
    let user = config.get_user().unwrap_or(&login);
    let database = config.get_dbname().unwrap_or(user);
    let port = server.port.to_string();
    let text = String::from_utf8_lossy(&bytes);
    let of_host = |host| find(&text, [host, &port, database, user]);
    of_host(&server.host).or_else(|| of_host("localhost").filter(|_| server.is_socket()))
}

fn find(text: &str, wanted: [&str; 4]) -> Option<String> {
    text.lines().find_map(|line| {
        let mut fields = vec![String::new()];
        let mut chars = line.chars();
        while let Some(c) = chars.next() {
            match c {
                ':' => fields.push(String::new()),
                '\\' => fields.last_mut()?.push(chars.next().unwrap_or(c)),
                c => fields.last_mut()?.push(c),
            }
        }
        let matches = fields.iter().zip(wanted).all(|(field, it)| field == "*" || field == it);
        fields.into_iter().nth(4).filter(|_| matches)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_matching_line_applies() {
        let text = "# comment\ndb:1:*:bob:no\n\\:\\:1:*:shop:ann:a\\:b\\\\\n*:*:*:ann:other";
        assert_eq!(super::find(text, ["::1", "1", "shop", "ann"]).unwrap(), "a:b\\");
        assert_eq!(super::find(text, ["db", "1", "shop", "ann"]).unwrap(), "other");
        assert_eq!(super::find(text, ["db", "2", "shop", "bob"]), None);
    }
}
