//! `token`: generating a bearer token and its entry for `admin.users_file`.

use aws_lc_rs::digest::{SHA256, digest};
use clap::{Args, ValueEnum};
use data_encoding::HEXLOWER;
use duractor::tenant::Tenant;
use serde::Serialize;
use serde_json::json;

use crate::{
    failure::{Exit, Result},
    output::Output,
    text::{escape, escape_json, name},
};

#[derive(Args)]
pub(crate) struct NewUser {
    /// The user's name, which the audit log records
    #[arg(value_parser = parse_name)]
    pub(super) name: String,
    /// What the user may do
    #[arg(long, value_enum, ignore_case = true, default_value_t = Role::Viewer)]
    role: Role,
    /// Also let the user read the payloads of events and states
    #[arg(long)]
    payloads: bool,
    /// Also let the user send commands to entities
    #[arg(long)]
    send: bool,
    /// Limit the user to the entities of this tenant
    #[arg(long, value_name = "NAME")]
    tenant: Option<Tenant>,
}

#[derive(Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Role {
    Viewer,
    Operator,
    Admin,
}

fn parse_name(name: &str) -> std::result::Result<String, &'static str> {
    match name.trim() {
        "admin-token" => Err("this name is reserved for admin.token"),
        name if (1..=128).contains(&name.len()) && name == escape(name) => Ok(name.to_owned()),
        _ => Err("expected 1 to 128 bytes without control characters"),
    }
}

impl NewUser {
    /// Returns the user's entry for `admin.users_file`, with one credential.
    pub(super) fn entry(&self, credential: &str, value: &str) -> String {
        // These JSON strings are also valid TOML.
        let quote = |text: &str| escape_json(&json!(text).to_string());
        let user = quote(&self.name);
        let role = name(self.role);
        let value = quote(value);
        let payloads = if self.payloads { "payloads = true\n" } else { "" };
        let send = if self.send { "send = true\n" } else { "" };
        let tenant = self.tenant.as_ref().map(|tenant| format!("tenant = \"{tenant}\"\n"));
        let rights = format!("role = \"{role}\"\n{payloads}{send}{}", tenant.unwrap_or_default());
        format!("[[user]]\nname = {user}\n{rights}{credential} = {value}\n")
    }

    /// Prints the entry on standard output and the token on standard error, so that the output can
    /// be appended to the users file.
    pub(crate) fn print_token(&self, out: &Output) -> Result {
        let mut random = [0; 32];
        aws_lc_rs::rand::fill(&mut random)
            .map_err(|_| Exit::Failed.because("the system has no source of randomness"))?;
        let token = HEXLOWER.encode(&random);
        let entry = self
            .entry("token_sha256", &HEXLOWER.encode(digest(&SHA256, token.as_bytes()).as_ref()));
        out.result(&json!({ "token": token, "users_file_entry": entry }), |_| {
            out.note(format!("The token of {}, which is not stored anywhere: {token}", self.name));
            out.lines(&format!("\n{entry}"));
        });
        Ok(())
    }
}
