//! Identification of the node process at the other end of a local connection.

use std::{collections::BTreeMap, fs, net::SocketAddr};

/// Returns the node whose process opened the connection with these `(from, to)` addresses. Returns
/// `None` if another process opened it or the operating system does not report it.
pub(super) fn connection(
    ends: (SocketAddr, SocketAddr),
    processes: &BTreeMap<u32, u32>,
) -> Option<u32> {
    // Retry, because sockets opened or closed while the kernel writes its table can hide an entry.
    (0..3).find_map(|_| lookup(ends, processes))
}

fn lookup((from, to): (SocketAddr, SocketAddr), processes: &BTreeMap<u32, u32>) -> Option<u32> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let socket = format!("socket:[{}]", inode(&table, &in_table(from)?, &in_table(to)?)?);
    let has = |pid: u32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let mut links = files.filter_map(|file| fs::read_link(file.path()).ok());
        links.any(|link| link.as_os_str() == socket.as_str())
    };
    processes.iter().find(|(_, pid)| has(**pid)).map(|(node, _)| *node)
}

/// Returns the inode of the socket with these addresses. The port alone is ambiguous, because other
/// sockets may use it with other peers.
fn inode<'t>(table: &'t str, local: &str, remote: &str) -> Option<&'t str> {
    let lines = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let mut sockets = lines.filter(|fields| fields.get(1..3) == Some(&[local, remote]));
    sockets.find_map(|fields| fields.get(9).copied())
}

/// Formats an address as in `/proc/net/tcp`: its bytes as a native-endian hexadecimal number.
fn in_table(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn connection_is_attributed_to_its_process() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let _mine = TcpStream::connect(listener.local_addr().expect("an address")).expect("there");
        let (here, there) = listener.accept().expect("a connection");
        let ends = (there, here.local_addr().expect("an address"));
        let me = std::process::id();
        assert_eq!(connection(ends, &[(1, 1), (3, me)].into()), Some(3));
        assert_eq!(connection(ends, &[(1, 1)].into()), None);
    }
}
