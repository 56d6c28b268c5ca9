//! The listener for peers: reads frames, and passes them to the node with the certificate that the connection has
//! proven.

use crate::{
    in_flight::{InFlight, RequestPermit},
    line::{self, Incoming},
    listen::{Guest, ListenerConfig, Stop, admitted, stopped},
};
use bytes::{Bytes, BytesMut};
use claviger_core::name::Digest;
use claviger_env::network::{FRAME_BYTES_MAX, Frame, FrameKind, PEER_CALL_MS_MAX, PeerCertificate, SharedListener};
use claviger_proto::peer::v1::{Ask, Reply, reply::Result as WireResult};
use futures_util::{StreamExt, stream::FuturesUnordered};
use prost::Message;
use std::{
    collections::VecDeque,
    io,
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    net::TcpListener,
    sync::mpsc,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

/// Longest reason for a refusal, in bytes.
const REASON_BYTES_MAX: usize = 1_024;
/// A longer answer, in bytes, keeps its permit until it is written, which limits the number that can wait. A shorter
/// one frees its permit at once, so that a peer that reads no answers cannot block others.
const SHORT_BYTES_MAX: usize = 4 << 10;
/// A connection is dropped if the peer reads nothing of an answer for this time, in milliseconds.
const TAKES_MS_MAX: u64 = line::KEEP_ALIVE_MS + line::KEEP_ALIVE_ANSWER_MS_MAX;
/// A connection without requests and answers is dropped after this time, in milliseconds: a living peer would have sent
/// a ping.
const SILENCE_MS_MAX: u64 = 30_000;

/// Serves peers until `stop`, then finishes the frames under way.
pub async fn serve(
    listener: TcpListener,
    listener_config: ListenerConfig<PeerCertificate>,
    node: SharedListener,
    bound: InFlight,
    stop: Stop,
) {
    let most = listener_config.limits.streams_per_connection as usize;
    let (mut guests, accepting) = admitted(listener, listener_config, stop.clone());
    let (mut lines, mut end) = (JoinSet::new(), pin!(stopped(stop.clone())));
    loop {
        tokio::select! {
            biased;
            () = &mut end => break,
            Some(_) = lines.join_next() => {}
            Some(guest) = guests.recv() => {
                let line = Line { node: node.clone(), bound: bound.clone(), most, stop: stop.clone() };
                lines.spawn(line.answer(guest));
            }
        }
    }
    accepting.abort();
    while lines.join_next().await.is_some() {}
}

/// An answer, with its permit if it keeps that until it is written.
struct Answered {
    reply: Reply,
    place: Option<RequestPermit>,
}

/// Handles the connection of one peer.
struct Line {
    node: SharedListener,
    bound: InFlight,
    /// The maximum number of frames in flight at once.
    most: usize,
    stop: Stop,
}

impl Line {
    /// Ends with the connection, or after a stop as soon as everything is answered.
    async fn answer(self, guest: Guest<PeerCertificate>) {
        let from = *guest.info();
        let (asks, mut out) = line::split(guest);
        let (answers, mut answered) = mpsc::channel(line::WAITING_MAX);
        let taking = Taking::default();
        let message = |Answered { reply, place }| Some((reply, (place, taking.begins())));
        let writing = line::write(&mut out, &mut answered, message, || taking.goes_on());
        if let Err(why) = tokio::try_join!(self.hear_all(from, asks, answers, &taking), writing) {
            tracing::debug!(peer = from.claims.0, %why, "a peer's connection ended");
        }
    }

    /// Frames under way are dropped when the connection breaks.
    async fn hear_all(
        &self,
        from: PeerCertificate,
        mut asks: Incoming<Guest<PeerCertificate>>,
        answers: mpsc::Sender<Answered>,
        taking: &Taking,
    ) -> io::Result<()> {
        let (mut hearing, mut stops) = (FuturesUnordered::new(), pin!(stopped(self.stop.clone())));
        let (mut done, mut last, mut stopping) = (VecDeque::new(), Instant::now(), false);
        let mut look = interval(Duration::from_millis(line::LOOK_MS));
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !(stopping && hearing.is_empty() && done.is_empty()) {
            tokio::select! {
                biased;
                // First in order: a peer that sends without pause must not keep the node from stopping.
                () = &mut stops, if !stopping => stopping = true,
                Some(answered) = hearing.next() => done.push_back(answered),
                room = answers.reserve(), if !done.is_empty() => {
                    last = Instant::now();
                    let room = room.map_err(|_| io::ErrorKind::BrokenPipe)?;
                    if let Some(answered) = done.pop_front() {
                        room.send(answered);
                    }
                }
                req = asks.next(), if !stopping && hearing.len() + done.len() < self.most => {
                    last = Instant::now();
                    hearing.push(self.handle(from, read(req)?));
                }
                _ = look.tick() => {
                    taking.look()?;
                    still_there(last, hearing.is_empty())?;
                }
            }
        }
        Ok(())
    }

    async fn handle(&self, from: PeerCertificate, Ask { call, kind, within_ms, body }: Ask) -> Answered {
        let answered = |result, place| Answered { reply: Reply { call, result }, place };
        if kind == line::PING {
            return answered(Some(WireResult::Body(Bytes::new())), None);
        }
        let place = self.bound.enter(Digest(from.key.0));
        let result = if place.is_some() { self.judge(from, kind, within_ms, body).await } else { Some(full()) };
        let long = matches!(&result, Some(WireResult::Body(body)) if body.len() > SHORT_BYTES_MAX);
        answered(result, place.filter(|_| long))
    }

    /// None if the peer no longer waits for the answer.
    async fn judge(&self, from: PeerCertificate, kind: u32, within_ms: u32, body: Bytes) -> Option<WireResult> {
        let Some(kind) = FrameKind::from_number(kind) else {
            return Some(WireResult::Refused("this release does not know this kind of frame".into()));
        };
        let limit = Duration::from_millis(u64::from(within_ms).min(PEER_CALL_MS_MAX));
        let heard = timeout(limit, self.node.handle(from, Frame { kind, body })).await.ok()?;
        Some(match heard {
            // A longer answer would end the connection, and with it other calls.
            Ok(body) if body.len() > FRAME_BYTES_MAX => WireResult::Refused("the answer is too long".into()),
            Ok(body) => WireResult::Body(body),
            Err(why) => WireResult::Refused(why.chars().take(REASON_BYTES_MAX / char::MAX.len_utf8()).collect()),
        })
    }
}

/// The time since which the peer has read nothing of the answer that is being written. None if nothing is being
/// written.
#[derive(Default)]
struct Taking(Mutex<Option<Instant>>);

impl Taking {
    /// Marks a write as in progress until the returned guard is dropped.
    fn begins(&self) -> Written<'_> {
        self.goes_on();
        Written(self)
    }

    fn goes_on(&self) {
        *self.since() = Some(Instant::now());
    }

    fn look(&self) -> io::Result<()> {
        let stuck = self.since().is_some_and(|since| since.elapsed() > Duration::from_millis(TAKES_MS_MAX));
        if stuck { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }

    fn since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An answer that is being written.
struct Written<'a>(&'a Taking);

impl Drop for Written<'_> {
    fn drop(&mut self) {
        *self.0.since() = None;
    }
}

fn full() -> WireResult {
    WireResult::Refused("this node is handling too many requests; try again".into())
}

/// An invalid message ends the connection: the next message may not begin where it seems to.
fn read(req: Option<io::Result<BytesMut>>) -> io::Result<Ask> {
    let req = req.ok_or(io::ErrorKind::UnexpectedEof)??;
    Ask::decode(req.freeze()).map_err(io::Error::other)
}

/// Fails after a long silence, but only if no frame is under way.
fn still_there(last: Instant, idle: bool) -> io::Result<()> {
    let silent = idle && last.elapsed() > Duration::from_millis(SILENCE_MS_MAX);
    if silent { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::Traffic;
    use claviger_core::name::{NodeId, VerifyingKey};
    use claviger_env::{disk::BoxFuture, network::Listener};
    use std::sync::Arc;
    use tokio::{sync::watch, time::advance};

    /// Answers with the frame's own body.
    struct Echo;

    impl Listener for Echo {
        fn handle(&self, _: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
            Box::pin(async move { Ok(frame.body) })
        }
    }

    #[tokio::test]
    async fn only_a_long_answer_keeps_its_place_until_it_is_written() {
        let bound = InFlight::new(1, Traffic::default());
        let (_running, stop) = watch::channel(false);
        let line = Line { node: Arc::new(Echo), bound: bound.clone(), most: 1, stop };
        let from = PeerCertificate { key: VerifyingKey([1; 32]), claims: NodeId(1) };
        let req =
            |bytes: usize| Ask { call: 1, kind: FrameKind::Raft as u32, within_ms: 1_000, body: vec![7; bytes].into() };
        let short = line.handle(from, req(SHORT_BYTES_MAX)).await;
        let enter = |key: u8| bound.enter(Digest([key; 32]));
        assert!(enter(1).is_some(), "an unread short answer holds no permit");
        let long = line.handle(from, req(SHORT_BYTES_MAX + 1)).await;
        assert!(enter(1).is_none());
        assert!(enter(2).is_some(), "a node always gets its first permit");
        let turned_away = line.handle(from, req(1)).await;
        assert!(matches!(turned_away.reply.result, Some(WireResult::Refused(why)) if why.contains("too many")));
        assert!(matches!(short.reply.result, Some(WireResult::Body(_))));
        drop(long);
        assert!(enter(1).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn who_takes_nothing_of_an_answer_is_given_up() {
        let (taking, almost) = (Taking::default(), Duration::from_millis(TAKES_MS_MAX));
        advance(2 * almost).await;
        assert!(taking.look().is_ok(), "nothing is written");
        let written = taking.begins();
        advance(almost).await;
        assert!(taking.look().is_ok());
        taking.goes_on();
        advance(almost).await;
        assert!(taking.look().is_ok(), "the peer has read something");
        advance(Duration::from_millis(1)).await;
        assert!(taking.look().is_err());
        drop(written);
        assert!(taking.look().is_ok(), "all of it is written");
    }
}
