//! Exchanges of application states: up to two requests over one stream.

use bytes::Bytes;
use memberlist_protocol::user_state::{Next, Question, Request};
use memberlist_protocol::wire::stream::StreamItem;
use memberlist_protocol::{ExchangeError, Peer, StreamResponse};

use super::{Watch, World};
use crate::application::{Before, Expected};
use crate::exchange;
use crate::network::ProcessId;
use crate::process::{Departure, ExchangeId};

impl<W: Watch> World<W> {
    /// Changes the state of a process's application.
    pub fn update_application(&mut self, id: ProcessId) {
        let process = &mut self.processes[id as usize];
        if process.machine.is_some() {
            process.application.update(id);
            self.trace.note(self.now, &format!("update of the application of n{id}"));
        }
    }

    /// Answers the first request.
    pub(super) fn answer_question(
        &mut self,
        id: ProcessId,
        exchange: ExchangeId,
        to: ProcessId,
        peer: &Peer,
        body: &[u8],
    ) {
        let process = &mut self.processes[id as usize];
        let Ok(question) = Question::decode(body) else { return };
        if let Err((_, text)) = question.check(&process.name, peer) {
            let bytes = exchange::error(&text);
            return self.depart(id, Departure::Answer { exchange, to, bytes });
        }
        let reply = process.application.reply(&question);
        let updates = process.application.updates().clone();
        if let Some(digest) = reply.wanted {
            let expected = Expected { from: question.from.clone(), digest };
            process.expected_states.insert(exchange, expected);
        }
        let bodies = [Some(reply.answer.encode().into()), reply.state].into_iter().flatten();
        let bytes = exchange::responses(bodies);
        let asking = self.processes[to as usize].pending_requests.get_mut(&exchange);
        if let Some(asking) = asking.and_then(|pending| pending.user_state.as_mut()) {
            asking.before.answering = updates;
        }
        self.depart(id, Departure::Answer { exchange, to, bytes });
    }

    /// Receives the state of the second request.
    pub(super) fn receive_expected_state(
        &mut self,
        id: ProcessId,
        exchange: ExchangeId,
        to: ProcessId,
        state: &[u8],
    ) {
        let process = &mut self.processes[id as usize];
        let Some(Expected { from, digest }) = process.expected_states.remove(&exchange) else {
            return;
        };
        if digest.matches(state) {
            process.application.merge(&from, digest, state);
            let bytes = exchange::responses([Bytes::new()]);
            self.depart(id, Departure::Answer { exchange, to, bytes });
        }
    }

    /// Processes a response on the asking side.
    pub(super) fn user_state_answered(
        &mut self,
        id: ProcessId,
        exchange: ExchangeId,
        bytes: &[u8],
    ) {
        let Some(response) = self.continue_exchange(id, exchange, bytes) else { return };
        let now = self.instant();
        let process = &mut self.processes[id as usize];
        let Some(pending) = process.pending_requests.remove(&exchange) else { return };
        if let Some(machine) = process.machine.as_mut() {
            machine.handle_stream_response(pending.id, response, now);
        }
        self.drain(id);
    }

    /// Continues after a response. Returns the result when the exchange ends.
    fn continue_exchange(
        &mut self,
        id: ProcessId,
        exchange: ExchangeId,
        bytes: &[u8],
    ) -> Option<StreamResponse> {
        let process = &mut self.processes[id as usize];
        let items = exchange::read_all(&process.config, bytes);
        let pending = process.pending_requests.get_mut(&exchange)?;
        let asking = pending.user_state.as_mut()?;
        let (answerer, before) = (asking.peer, asking.before.clone());
        if let Some(request) = asking.request.take() {
            let (next, state) = match read_reply(request, items) {
                Ok(reply) => reply,
                Err(message) => {
                    let peer = pending.peer.clone();
                    return Some(StreamResponse::Failed(ExchangeError::BadAnswer {
                        peer,
                        message,
                    }));
                }
            };
            if let (Some(digest), Some(name)) = (next.follows, &pending.peer.name) {
                process.application.merge(name, digest, &state);
            }
            if let Some(state) = next.wanted {
                let bytes = exchange::request(state);
                self.depart(id, Departure::Continue { exchange, to: answerer, bytes });
                return None;
            }
        }
        self.report_exchange(id, answerer, &before);
        Some(StreamResponse::UserState)
    }

    fn report_exchange(&mut self, id: ProcessId, (peer, life): (ProcessId, u32), before: &Before) {
        let [asking, answering] = [id, peer].map(|id| &self.processes[id as usize]);
        // An application that was restarted in the meantime has lost its state.
        if answering.life == life && answering.is_up() {
            self.watch.exchanged(self.now, asking, answering, before);
        }
    }
}

/// Reads the answer to the first request, and the state that follows if there is one.
fn read_reply(request: Request, items: Vec<StreamItem>) -> Result<(Next, Bytes), String> {
    let mut bodies = items.into_iter().map(|item| match item {
        StreamItem::Response { status: 0, body } => Ok(body),
        other => Err(format!("{other:?}")),
    });
    let mut body = || bodies.next().unwrap_or_else(|| Err("no answer".to_owned()));
    let next = request.read_answer(&body()?).map_err(|error| error.to_string())?;
    let state = match next.follows {
        Some(_) => body()?,
        None => Bytes::new(),
    };
    if next.follows.is_none_or(|digest| digest.matches(&state)) {
        Ok((next, state))
    } else {
        Err("the state does not match its digest".to_owned())
    }
}
