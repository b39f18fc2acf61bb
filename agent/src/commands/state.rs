//! The `state` commands, which change, read and watch member state.

use memberlist::{StateBatch, StateError, StateWatch, WireFormat};

use super::arguments::Arguments;
use crate::node::Agent;
use crate::output::Output;
use crate::output::report::Report;
use crate::output::state::{StateEntry, StateReport};

/// The first word of these commands.
pub(crate) const STATE: &str = "state";

#[derive(Debug, PartialEq)]
pub(crate) enum StateCommand {
    /// Keys and their values, as one batch.
    Set(Vec<(String, String)>),
    Delete(Vec<String>),
    Get {
        name: Option<String>,
        key: Option<String>,
    },
    Watch {
        prefix: String,
    },
}

impl StateCommand {
    /// Parses the words after `state`. In a line, quotes enclose a name, key or prefix with spaces.
    pub(super) fn parse(mut rest: Arguments<'_>) -> Result<Self, String> {
        let step = rest.word().unwrap_or_default();
        if step == "set" {
            return parse_pairs(rest).map(Self::Set);
        }
        let words: Vec<String> = std::iter::from_fn(|| rest.name()).map(str::to_owned).collect();
        let word = |at: usize| words.get(at).cloned();
        match (step, words.len()) {
            ("delete", 0) => Err("state delete needs at least one KEY".to_owned()),
            ("delete", _) => Ok(Self::Delete(words)),
            ("get", 0..=2) => Ok(Self::Get { name: word(0), key: word(1) }),
            ("watch", 0..=1) => Ok(Self::Watch { prefix: word(0).unwrap_or_default() }),
            ("get" | "watch", _) => Err(format!("state {step}: too many arguments")),
            _ => Err("state needs set, get, delete or watch".to_owned()),
        }
    }
}

/// Parses `KEY VALUE`, or `KEY=VALUE...` if the first word has a `=` and no opening quote.
fn parse_pairs(mut rest: Arguments<'_>) -> Result<Vec<(String, String)>, String> {
    let words = rest.words();
    if words.first().is_some_and(|first| first.contains('=') && !first.starts_with('"')) {
        let pair = |(at, word): (usize, &&str)| match word.split_once('=') {
            Some((key, value)) => Ok((key.to_owned(), value.to_owned())),
            None => Err(format!("state set: argument {} has no =; use KEY=VALUE for all", at + 1)),
        };
        return words.iter().enumerate().map(pair).collect();
    }
    match (rest.name(), rest) {
        (None, _) | (_, Arguments::Line("") | Arguments::List([])) => {
            Err("state set needs KEY and VALUE, or KEY=VALUE for each key".to_owned())
        }
        // `a 1 b 2` may be meant as two pairs.
        (_, Arguments::List([_, _, ..])) => {
            let advice = "quote a value with spaces, or use KEY=VALUE for several keys";
            Err(format!("state set: too many arguments; {advice}"))
        }
        (Some(key), value) => Ok(vec![(key.to_owned(), value.text())]),
    }
}

impl Agent {
    /// Executes a command. A watch returns only after the shutdown of the node.
    pub(super) async fn execute_state(&self, command: StateCommand, output: &Output) {
        let name = self.name().to_owned();
        let executed = match command {
            StateCommand::Set(pairs) => {
                let keys = pairs.iter().map(|(key, _)| key.clone()).collect();
                let set = |batch: StateBatch, (key, value): (String, String)| batch.set(key, value);
                let batch = pairs.into_iter().fold(StateBatch::new(), set);
                self.update_state(batch, StateReport::Set { name, keys }, output).await
            }
            StateCommand::Delete(keys) => {
                let batch = keys.iter().fold(StateBatch::new(), StateBatch::delete);
                self.update_state(batch, StateReport::Delete { name, keys }, output).await
            }
            StateCommand::Get { name, key } => self.get_state(name, key, output).await,
            StateCommand::Watch { prefix } => {
                if let Some(watch) = self.start_watch(prefix, output).await {
                    report_state_changes(watch, output.clone()).await;
                }
                Ok(())
            }
        };
        if let Err(error) = executed {
            output.send(Report::error(Some(STATE), error)).await;
        }
    }

    /// Reports the snapshot of a new watch, and returns the watch. Returns `None` after an error
    /// report or a shutdown.
    pub(crate) async fn start_watch(&self, prefix: String, output: &Output) -> Option<StateWatch> {
        if let Err(error) = self.check_state_support().await {
            output.send(Report::error(Some(STATE), error)).await;
            return None;
        }
        let mut watch = self.node.watch_state(&prefix);
        let snapshot = watch.next().await?;
        let report = move || {
            let entries = snapshot.iter().map(StateEntry::from).collect();
            Report::MemberState(StateReport::Snapshot { prefix, entries })
        };
        output.send_large(report).await;
        Some(watch)
    }

    /// Fails if the wire format has no member state. The library would report empty maps to a
    /// reader.
    async fn check_state_support(&self) -> Result<(), String> {
        if self.pool.is_some() {
            return Err("a Serf pool has no member state; use tags".to_owned());
        }
        match self.node.settings().await.map_err(|error| error.to_string())?.wire_format {
            WireFormat::Hashicorp => Err(format!("{} (--wire)", StateError::WireFormat)),
            _ => Ok(()),
        }
    }

    async fn update_state(
        &self,
        batch: StateBatch,
        answer: StateReport,
        output: &Output,
    ) -> Result<(), String> {
        self.check_state_support().await?;
        self.node.update_state(batch).await.map_err(|error| error.to_string())?;
        output.send(Report::MemberState(answer)).await;
        Ok(())
    }

    async fn get_state(
        &self,
        name: Option<String>,
        key: Option<String>,
        output: &Output,
    ) -> Result<(), String> {
        self.check_state_support().await?;
        let names = match name {
            Some(name) => vec![self.state_owner(name)?],
            None => self.node.known_members().iter().map(|it| it.id().to_string()).collect(),
        };
        let maps: Vec<_> = names.into_iter().map(|it| (self.node.member_state(&it), it)).collect();
        if let (Some(key), [(map, name)]) = (key, &maps[..]) {
            let missing = || format!("member {name:?} has no key {key:?}");
            let value = map.get(&key).ok_or_else(missing)?;
            let entries = vec![StateEntry::new(name, &key, Some(value))];
            output.send(Report::MemberState(StateReport::Get { entries })).await;
            return Ok(());
        }
        let report = move || {
            let entries = maps.iter().flat_map(|(map, name)| {
                map.iter().map(|(key, value)| StateEntry::new(name, key, Some(value)))
            });
            Report::MemberState(StateReport::Get { entries: entries.collect() })
        };
        output.send_large(report).await;
        Ok(())
    }

    /// Returns the name if its member can have state. This node keeps its own state after a leave.
    fn state_owner(&self, name: String) -> Result<String, String> {
        match self.node.member(&name).map(|member| member.state) {
            None => Err(format!("no member is called {name:?}")),
            Some(state) if state.is_live() || name == self.name() => Ok(name),
            Some(state) => Err(format!("member {name:?} is gone ({state}), so it has no state")),
        }
    }
}

/// Reports the changes after the snapshot until the node is shut down. While the output is full,
/// versions are skipped.
pub(crate) async fn report_state_changes(mut watch: StateWatch, output: Output) {
    while let Some(changes) = watch.next().await {
        let report = move || {
            let entries = changes.iter().map(StateEntry::from).collect();
            Report::MemberState(StateReport::Change { entries })
        };
        output.send_large(report).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Command, parse};

    fn parsed(line: &str) -> Result<StateCommand, String> {
        match parse(line).map_err(|bad| bad.text)? {
            Some(Command::State(command)) => Ok(command),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn set_takes_one_value_with_spaces_or_several_pairs() {
        let cases: [(&str, &[(&str, &str)]); 6] = [
            ("state set k two  words=2", &[("k", "two  words=2")]),
            (r#"state set "a=b c" v"#, &[("a=b c", "v")]),
            ("state set a=1 b==2 c=", &[("a", "1"), ("b", "=2"), ("c", "")]),
            (r#"["state", "set", "a b", " c\n"]"#, &[("a b", " c\n")]),
            (r#"["state", "set", "k", ""]"#, &[("k", "")]),
            (r#"["state", "set", "a=x y", "b=2"]"#, &[("a", "x y"), ("b", "2")]),
        ];
        for (line, pairs) in cases {
            let pairs = pairs.iter().map(|&(key, value)| (key.into(), value.into())).collect();
            assert_eq!(parsed(line), Ok(StateCommand::Set(pairs)), "{line}");
        }
    }

    #[test]
    fn incomplete_and_ambiguous_commands_are_rejected() {
        for (line, expected) in [
            ("state", "needs set, get"),
            ("state list", "needs set, get"),
            ("state set", "needs KEY and VALUE"),
            ("state set k ", "needs KEY and VALUE"),
            ("state set a=1 b", "argument 2 has no ="),
            (r#"["state", "set", "a", "1", "b", "2"]"#, "quote a value"),
            ("state delete", "at least one KEY"),
            ("state get a b c", "too many arguments"),
            ("state watch a b", "too many arguments"),
        ] {
            let error = parsed(line).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
