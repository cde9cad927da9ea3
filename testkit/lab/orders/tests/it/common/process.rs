//! Launching the `orders` binary.

use crate::prelude::*;

/// Prepares the binary with its standard output piped. The process is killed when it is dropped.
pub(crate) fn orders(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_orders"));
    command.args(arguments).stdout(Stdio::piped()).kill_on_drop(true);
    command
}

/// Starts a server, and returns it with its URL once it listens.
pub(crate) async fn launch(command: &mut Command) -> (Child, String) {
    let (mut server, mut line) = (command.spawn().unwrap(), String::new());
    BufReader::new(server.stdout.as_mut().unwrap()).read_line(&mut line).await.unwrap();
    let url = line.trim().strip_prefix("listening on ").expect("the server exited").to_owned();
    (server, url)
}

/// Sends a signal, such as `-TERM`, to a process.
pub(crate) async fn signal(process: &Child, signal: &str) {
    let id = process.id().unwrap().to_string();
    assert!(Command::new("kill").args([signal, &id]).status().await.unwrap().success());
}
