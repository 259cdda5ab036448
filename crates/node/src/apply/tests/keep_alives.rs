//! Tests of a restricted client's keep-alives, whose check can race with an election or a range transfer.

use super::*;
use crate::driver::events::Reader;
use crate::requests::NodeService;
use scatter_auth::{Auth, AuthSettings, Credentials, Mode};
use scatter_core::session::{Details, KeptAlive, SessionCommand, SessionId, SessionOutcome, SessionRef};
use scatter_core::txn::{TxnCommand, TxnOutcome};
use scatter_wire::{Identity, ReadSource};

fn outcome(reply: ReplyBody) -> SessionOutcome {
    let ReplyBody::Txn { outcome: TxnOutcome::Session { outcome }, .. } = reply else { panic!("{reply:?}") };
    outcome
}

impl Fixture {
    fn decide(&mut self, group: GroupId, command: Bytes, waiter: Waiter) {
        let (slot, request) = (self.state(group).applied.next(), RequestId(1));
        let entries = vec![(slot, entry(EntryKind::Commands, vec![command].to_bytes()))];
        let apply = Apply { group, entries, waiting: vec![(slot, vec![request])] };
        self.worker.apply_all(&[apply], vec![(request, group, waiter)], Instant::now());
    }

    fn run_session_command(&mut self, group: GroupId, command: SessionCommand) -> SessionOutcome {
        let (reply, answer) = oneshot::channel();
        self.decide(group, TxnCommand::Session { command }.to_bytes(), Waiter::task(reply, Duration::ZERO));
        outcome(answered(answer))
    }

    /// Creates a session of another user.
    fn open_session(&mut self, group: GroupId) -> SessionRef {
        let position = |nonce| SessionId { nonce, created: Version(0) }.key().position();
        let nonce = (0..).find(|nonce| self.state(group).range.contains(&position(*nonce))).unwrap();
        let details = Details { creator: "other".into(), ..Details::default() };
        let open = SessionCommand::Open { nonce, owner: Bytes::new(), ttl_ms: 60_000, details };
        let SessionOutcome::Alive { info } = self.run_session_command(group, open) else { panic!("not created") };
        SessionRef { id: info.id, owner: Bytes::new() }
    }

    fn bind_private_key(&mut self, group: GroupId, session: &SessionRef) {
        let bind = SessionCommand::bind(session.clone(), vec![Key::new("private").unwrap()]);
        assert!(matches!(self.run_session_command(group, bind), SessionOutcome::Bound { .. }));
    }

    /// Sends keep-alives as a client that may write only `public/`, and acts as the driver. Calls `before` for each
    /// event before it handles that event.
    async fn renew(&mut self, sessions: &[SessionRef], mut before: impl FnMut(&mut Self, &Event)) -> SessionOutcome {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("auth.toml");
        std::fs::write(&file, "role.public.write = ['public/']\nwho.anyone.roles = ['public']\n").unwrap();
        let auth = Auth::load(&AuthSettings { mode: Mode::On, file, ..AuthSettings::default() }).unwrap();
        let caller = auth.connection(None, None).caller(Credentials::None);
        let identity = Identity {
            cluster_name: String::new(),
            cluster: None,
            node: NodeId(1),
            boot: 1,
            nonce: 1,
            earlier: Vec::new(),
            peer_address: String::new(),
            http_address: String::new(),
            zone: String::new(),
        };
        self.worker.applier.attach(TARGET, Arc::new(ReadGate::closed()));
        self.worker.publish();
        let (serving, inbox) = (self.worker.serving.clone(), Inbox::new());
        let service = NodeService::new(serving, inbox.clone(), identity, directory.path().join("draining")).unwrap();
        let (reply, mut answer) = oneshot::channel();
        let waiter = Waiter::task(reply, Duration::from_secs(60));
        service.guard_keep_alives(sessions[0].id.key().position(), sessions.to_vec(), caller, waiter);
        loop {
            tokio::select! {
                reply = &mut answer => return outcome(reply.unwrap().unwrap()),
                () = inbox.filled() => {}
            }
            for event in inbox.take(Vec::new()) {
                before(self, &event);
                match event {
                    Event::Read { reader: Reader::Scan(reader), .. } => drop(reader.send(Ok(ReadSource::Quorum))),
                    Event::Txn(job) => self.worker.handle_txn_job(*job),
                    Event::Propose { group, command, waiter } => self.decide(group, command, waiter),
                    other => panic!("{other:?}"),
                }
            }
        }
    }
}

#[tokio::test]
async fn new_leader_catches_up_before_it_checks_a_keep_alive() {
    let mut fixture = Fixture::new();
    let sessions = [fixture.open_session(TARGET)];
    // The previous leader has decided a binding, which precedes this leader's reads and proposals.
    let outcome = fixture.renew(&sessions, |fixture, event| {
        if matches!(event, Event::Read { .. } | Event::Propose { .. }) {
            fixture.bind_private_key(TARGET, &sessions[0]);
        }
    });
    assert_eq!(outcome.await, SessionOutcome::KeptAlive { results: vec![KeptAlive::NotFound] });
}

#[tokio::test]
async fn session_that_arrives_after_the_check_is_neither_renewed_nor_reported_as_absent() {
    let mut fixture = Fixture::new();
    let sessions = [TARGET, SOURCE].map(|group| fixture.open_session(group));
    fixture.bind_private_key(SOURCE, &sessions[1]);
    let outcome = fixture.renew(&sessions, |fixture, event| {
        let Event::Propose { command, .. } = event else { return };
        let foreign = sessions[1].id.to_bytes();
        assert!(!command.windows(foreign.len()).any(|bytes| bytes == foreign), "the command names the session");
        fixture.apply(SOURCE, fixture.seal());
        fixture.apply(TARGET, fixture.commit());
    });
    let results = vec![KeptAlive::Alive { ttl_ms: 60_000 }, KeptAlive::NotServed];
    assert_eq!(outcome.await, SessionOutcome::KeptAlive { results });
}
