use duractor_derive::Command;

#[derive(Command)]
struct NoAttribute {
    by: i64,
}

#[derive(Command)]
#[command(name = "add")]
struct NoReply {
    by: i64,
}

#[derive(Command)]
#[command(reply = (), retired(name = "x", 1 = Old))]
struct Retired;

#[derive(Command)]
#[command(reply = (), version = 2)]
struct NoUpcast;

#[derive(Command)]
#[command(reply = u32, reply_version = 2)]
struct ReplyOfNoVersion;

#[derive(Command)]
#[command(reply = u32, reply_upcast(1 = u8))]
struct UpcastOfCurrentReply;

fn main() {}
