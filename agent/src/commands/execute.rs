//! Executes a command on the running node, and reports the answer.

use memberlist::Member;
use serde_json::Value;
use tokio::time::timeout;
use tracing_subscriber::EnvFilter;

use super::keys::KeysCommand;
use super::{Command, HELP};
use crate::node::{ANNOUNCE_TIMEOUT, Agent, counts};
use crate::output::Output;
use crate::output::credentials::Credentials;
use crate::output::plaintext::Plaintext;
use crate::output::report::{MemberReport, Report};
use crate::serf;
use crate::version::VERSION;

impl Agent {
    /// Returns why a command does not fit this node.
    fn misfit(&self, command: &Command) -> Option<Report> {
        let (name, text) = match (command, &self.pool) {
            (Command::Serf(command), None) => (
                command.name(),
                "this node is not a member of a Serf pool; start it with `memberlist-agent serf`",
            ),
            (Command::Broadcast(_), Some(_)) => {
                ("broadcast", "Serf agents cannot read it; use event")
            }
            (Command::Send { .. }, Some(_)) => {
                ("send", "Serf agents cannot read it; use event or query")
            }
            (Command::Meta(_), Some(_)) => {
                ("meta", "a Serf member's metadata holds its tags; use tags")
            }
            _ => return None,
        };
        Some(Report::error(Some(name), text))
    }

    pub(crate) async fn execute(&self, command: Command, output: &Output) {
        if let Some(report) = self.misfit(&command) {
            return output.send(report).await;
        }
        let answer = match command {
            Command::Members => self.members(),
            Command::Info => Report::Info {
                node: self.describe().await,
                version: VERSION,
                state: self
                    .node
                    .local_member()
                    .map(|own| own.state.to_string())
                    .unwrap_or_default(),
                uptime_s: self.started.elapsed().as_secs(),
                members: self.node.member_count(),
                score: self.node.health_score(),
                credentials: Box::new(Credentials::of(&self.node)),
            },
            Command::Broadcast(text) => {
                let bytes = text.len();
                match self.node.broadcast(text).await {
                    Ok(()) => Report::Broadcast { bytes },
                    Err(error) => Report::error(Some("broadcast"), error),
                }
            }
            Command::Send { name, text, reliably } => self.send(name, text, reliably).await,
            Command::Ping(name) => match self.node.ping(&name).await {
                Ok(rtt) => Report::Pong {
                    addr: self.node.member(&name).map(|member| member.addr()),
                    name,
                    rtt_ms: rtt.as_secs_f64() * 1e3,
                },
                Err(error) => Report::error(Some("ping"), error),
            },
            Command::Meta(meta) => self.update_meta(meta).await,
            Command::State(command) => return self.execute_state(command, output).await,
            Command::Join(seeds) => return self.join(&seeds, output).await,
            Command::Explain(name) => self.explain(&name).await,
            Command::Health => match self.node.health().await {
                Ok(health) => Report::health(self.name(), &health),
                Err(error) => Report::error(Some("health"), error),
            },
            Command::Stats => match counts(&self.node).await {
                Ok(counts) => Report::Stats(counts),
                Err(error) => Report::error(Some("stats"), error),
            },
            Command::Settings => match self.node.settings().await {
                Ok(settings) => Report::settings(&settings),
                Err(error) => Report::error(Some("settings"), error),
            },
            Command::Set { field, value } => match self.set(&field, &value).await {
                Ok(()) => Report::Set { field, value },
                Err(error) => Report::error(Some("set"), error),
            },
            Command::Keys(command) => self.manage_keys(command).await,
            Command::Serf(command) => match &self.pool {
                Some(pool) => return command.execute(pool, &self.about.tags_file, output).await,
                None => return,
            },
            Command::TlsReload => match &self.reloader {
                Some(reloader) => reloader.reload().await,
                None => {
                    let text = "this node has no certificates; start it with --transport quic or tcp, and --tls-dir or --tls-cert";
                    Report::error(Some("tls"), text)
                }
            },
            Command::Leave => match self.leave().await {
                Ok(()) => Report::Left { name: self.name().to_owned() },
                Err(error) => Report::error(Some("leave"), error),
            },
            Command::Help => Report::Help { commands: &HELP },
            Command::Quit => return,
        };
        output.send(answer).await;
    }

    async fn send(&self, name: String, text: String, reliably: bool) -> Report {
        let bytes = text.len();
        let sent = if reliably {
            self.node.send_reliable(&name, text).await
        } else {
            self.node.send(&name, text).await
        };
        match sent {
            Ok(()) => Report::Sent { name, bytes, reliable: reliably },
            Err(error) => Report::error(Some("send"), error),
        }
    }

    fn members(&self) -> Report {
        let known = self.node.known_members();
        let (live, gone): (Vec<&Member>, Vec<&Member>) =
            known.iter().partition(|member| member.state.is_live());
        let gone = match &self.pool {
            Some(pool) => serf::pool::gone(pool, &known),
            None => gone.into_iter().map(MemberReport::from).collect(),
        };
        Report::Members { members: live.into_iter().map(MemberReport::from).collect(), gone }
    }

    async fn manage_keys(&self, command: KeysCommand) -> Report {
        let mut report = match &self.pool {
            Some(pool) => command.execute_in_pool(pool).await,
            None => command.execute(&self.node).await,
        };
        if let Report::Keys(keys) = &mut report {
            keys.plaintext = Plaintext::of(&self.node);
        }
        report
    }

    /// Changes a setting of the protocol, or the filter of the log.
    async fn set(&self, field: &str, value: &str) -> Result<(), String> {
        if field == "log" {
            let filter = EnvFilter::try_new(value).map_err(|error| error.to_string())?;
            return self.log.reload(filter).map_err(|error| error.to_string());
        }
        let settings = self.node.settings().await.map_err(|error| error.to_string())?;
        let settings = changed(&settings, field, value)?;
        self.node.reconfigure(settings).await.map_err(|error| error.to_string())
    }

    async fn update_meta(&self, meta: String) -> Report {
        let update = self.node.update_meta(meta.clone());
        match timeout(ANNOUNCE_TIMEOUT, update).await {
            Ok(Ok(())) => Report::Meta { name: self.name().to_owned(), meta },
            Ok(Err(error)) => Report::error(Some("meta"), error),
            Err(_) => {
                let text = "the metadata was updated, but not fully announced yet; the agent keeps announcing it";
                Report::error(Some("meta"), text)
            }
        }
    }

    async fn explain(&self, name: &str) -> Report {
        match self.node.explain(name).await {
            Ok(Some(explanation)) => Report::explain(&explanation),
            Ok(None) => Report::error(Some("explain"), format!("no member is called {name:?}")),
            Err(error) => Report::error(Some("explain"), error),
        }
    }
}

/// Returns the protocol settings with one field changed, such as `gossip_nodes` to `5` or
/// `probe_interval` to `2s`.
fn changed(
    settings: &memberlist::protocol::Config,
    field: &str,
    value: &str,
) -> Result<memberlist::protocol::Config, String> {
    let mut fields = match serde_json::to_value(settings) {
        Ok(Value::Object(fields)) => fields,
        Ok(_) => return Err("the settings are not a table".to_owned()),
        Err(error) => return Err(error.to_string()),
    };
    if field == "preset" {
        let names: Vec<&str> = fields.keys().map(String::as_str).collect();
        return Err(format!(
            "`preset` works only in a settings file; a running node can change those of the following fields that \
             need no restart: {}",
            names.join(", ")
        ));
    }
    // A value that is not valid JSON, such as `2s`, is a string.
    let value = serde_json::from_str(value).unwrap_or_else(|_| value.into());
    fields.insert(field.to_owned(), value);
    serde_json::from_value(Value::Object(fields)).map_err(|error| error.to_string())
}
