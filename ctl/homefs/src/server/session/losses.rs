// SPDX-License-Identifier: GPL-2.0
//! Tells the agent of the failed writes that a client has not heard of. They may have returned to their tasks.

use crate::paths;
use crate::protocol::Handle;
use crate::protocol::Outcome;
use crate::server::tracker::Tracker;
use pmig_relay::mailbox;
use pmig_relay::stream::Stream;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;

#[derive(Debug)]
struct Write {
    handle: Handle,
    length: usize,
    /// That of its file, once the client is gone.
    name: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// By request ID.
    unanswered: HashMap<u64, Write>,
    /// Each text, with the sequence number of the last answer that it stands for.
    answered: HashMap<String, u64>,
    /// Once the client is gone: the texts so far. Repeats could fill the mailbox.
    signed: Option<HashSet<String>>,
}

fn name_of(tracker: Option<&mut Tracker>, handle: Handle) -> Option<String> {
    let tracker = tracker?;
    let file = tracker.nodes.open(tracker.opens.node_of(handle)?).ok()?;
    Some(paths::path_of(&file).ok()?.display().to_string())
}

impl Losses {
    pub(super) fn note_write(&mut self, id: u64, handle: Handle, length: usize) {
        let name = None;
        self.unanswered.insert(
            id,
            Write {
                handle,
                length,
                name,
            },
        );
    }

    /// Takes the outcome of any request, which is the next message of `stream`.
    pub(super) fn note_answer(
        &mut self,
        (id, outcome): (u64, &Outcome),
        stream: &Stream,
        tracker: Option<&mut Tracker>,
    ) {
        let Some(write) = self.unanswered.remove(&id) else {
            return;
        };
        let cause = match *outcome {
            Outcome::Written(count) | Outcome::Stored(count, _)
                if count as usize == write.length =>
            {
                return
            }
            Outcome::Failed(errno) => io::Error::from_raw_os_error(errno).to_string(),
            _ => "it was written only in part".to_owned(),
        };
        let name = write.name.or_else(|| name_of(tracker, write.handle));
        let name = name.as_deref().unwrap_or("a file");
        let text = format!("a write has failed, and its process may not know: {cause}: {name}");
        if self.signed.is_some() {
            return self.sign(text);
        }
        self.answered
            .retain(|_, sequence| !stream.is_acknowledged(*sequence));
        self.answered.insert(text, stream.next_sequence());
    }

    fn sign(&mut self, text: String) {
        if self.signed.get_or_insert_default().insert(text.clone()) {
            mailbox::sign_loss(&text);
        }
    }

    /// When the client is gone.
    pub(super) fn end(&mut self, stream: &Stream, mut tracker: Option<&mut Tracker>) {
        self.signed.get_or_insert_default();
        for (text, sequence) in std::mem::take(&mut self.answered) {
            if !stream.is_acknowledged(sequence) {
                self.sign(text);
            }
        }
        for write in self.unanswered.values_mut() {
            write.name = name_of(tracker.as_deref_mut(), write.handle);
        }
    }
}
