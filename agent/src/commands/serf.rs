//! The commands that only a member of a Serf pool executes.

use std::fmt::Display;

use memberlist::AnyTransport;
use memberlist_serf::{Answer, QueryOptions, Serf};

use super::arguments::Arguments;
use crate::output::Output;
use crate::output::report::Report;
use crate::output::sanitize::lossy;
use crate::serf::tags::{Tag, TagsFile};

#[derive(Debug)]
pub(crate) enum SerfCommand {
    Event { name: String, payload: String, coalesce: bool },
    Query { name: String, payload: String },
    Reachability,
    Rtt { one: String, other: Option<String> },
    Tags(Vec<Tag>),
    ForceLeave { name: String, prune: bool },
}

impl SerfCommand {
    /// Parses the words after one of the commands. Returns `None` if the command is another one.
    pub(crate) fn parse(command: &str, mut rest: Arguments<'_>) -> Option<Result<Self, String>> {
        // The flag precedes the name, because the rest is free text.
        let coalesce = command == "event" && rest.words().first() == Some(&"--coalesce");
        if coalesce {
            rest.word();
        }
        let words = rest.words();
        let needs = |what: &str| Err(format!("{command} needs {what}"));
        Some(match (command, &words[..]) {
            ("event" | "query", []) => needs("NAME"),
            ("event" | "query", _) => {
                let name = rest.name().unwrap_or_default().to_owned();
                let payload = rest.text();
                Ok(match command {
                    "event" => Self::Event { name, payload, coalesce },
                    _ => Self::Query { name, payload },
                })
            }
            ("reachability", []) => Ok(Self::Reachability),
            ("rtt", [one]) => Ok(Self::Rtt { one: (*one).to_owned(), other: None }),
            ("rtt", [one, other]) => {
                Ok(Self::Rtt { one: (*one).to_owned(), other: Some((*other).to_owned()) })
            }
            ("rtt", _) => needs("one or two names"),
            ("tags", tags) => {
                tags.iter().map(|tag| tag.parse()).collect::<Result<_, _>>().map(Self::Tags)
            }
            ("force-leave", [name]) => {
                Ok(Self::ForceLeave { name: (*name).to_owned(), prune: false })
            }
            ("force-leave", [name, "--prune"] | ["--prune", name]) => {
                Ok(Self::ForceLeave { name: (*name).to_owned(), prune: true })
            }
            ("force-leave", _) => needs("one NAME, and --prune to delete the record"),
            ("reachability", _) => Err(format!("{command}: too many arguments")),
            _ => return None,
        })
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Event { .. } => "event",
            Self::Query { .. } => "query",
            Self::Reachability => "reachability",
            Self::Rtt { .. } => "rtt",
            Self::Tags(_) => "tags",
            Self::ForceLeave { .. } => "force-leave",
        }
    }

    pub(crate) async fn execute(
        self,
        serf: &Serf<AnyTransport>,
        tags_file: &TagsFile,
        output: &Output,
    ) {
        let command = self.name();
        let report = match self {
            Self::Event { name, payload, coalesce } => {
                let bytes = payload.len();
                let send = if coalesce { Serf::send_latest } else { Serf::send_event };
                or_error(command, send(serf, &name, payload), |()| Report::Broadcast { bytes })
            }
            Self::Query { name, payload } => return query(serf, &name, payload, output).await,
            Self::Reachability => or_error(command, serf.reachability().await, |found| {
                let names = |names: std::collections::BTreeSet<String>| names.into_iter().collect();
                Report::Reachability {
                    reached: found.reached.len(),
                    missing: names(found.missing),
                    unexpected: names(found.unexpected),
                }
            }),
            Self::Rtt { one, other } => {
                let other = other.unwrap_or_else(|| serf.memberlist().name().to_owned());
                match serf.rtt(&one, &other) {
                    Some(rtt) => Report::Rtt { one, other, rtt_ms: rtt.as_secs_f64() * 1e3 },
                    None => {
                        let members = serf.members();
                        let is_unknown =
                            |name: &&String| members.iter().all(|it| it.name != **name);
                        let text = match [&one, &other].into_iter().find(is_unknown) {
                            Some(name) => format!("no member is called {name:?}"),
                            None => "a coordinate is not known yet; try again later".to_owned(),
                        };
                        Report::error(Some(command), text)
                    }
                }
            }
            Self::Tags(changes) if changes.is_empty() => Report::Tags { tags: serf.tags() },
            Self::Tags(changes) => {
                let changed = tags_file.change(serf, changes).await;
                or_error(command, changed, |tags| Report::Tags { tags })
            }
            Self::ForceLeave { name, prune } => {
                let is_known = serf.members().iter().any(|member| member.name == name);
                if is_known {
                    serf.force_leave(&name, prune).await;
                    Report::ForceLeave { name }
                } else {
                    Report::error(Some(command), format!("no member is called {name:?}"))
                }
            }
        };
        output.send(report).await;
    }
}

fn or_error<V, E: Display>(
    command: &'static str,
    result: Result<V, E>,
    report: impl FnOnce(V) -> Report,
) -> Report {
    result.map_or_else(|error| Report::error(Some(command), error), report)
}

/// Sends a query, and reports each answer.
async fn query(serf: &Serf<AnyTransport>, name: &str, payload: String, output: &Output) {
    let mut found = match serf.query(name, payload, &QueryOptions::default()) {
        Ok(answers) => answers,
        Err(error) => return output.send(Report::error(Some("query"), error)).await,
    };
    let members = serf.members().iter().filter(|member| member.status.is_live()).count();
    let mut answers = 0;
    while answers < members {
        match found.next().await {
            Some(Answer::Response { from, payload }) => {
                answers += 1;
                let (bytes, text) = (payload.len(), lossy(&payload));
                output.send(Report::Answer { name: from, bytes, text }).await;
            }
            Some(_) => {}
            None => break,
        }
    }
    output.send(Report::Answered { answers, members }).await;
}
