//! Two nodes on loopback exchange frames, and each end knows the other. Strangers get no answer.

use super::*;
use crate::{
    clock::MachineClock,
    config::LimitsSection,
    listen::{self, ListenerConfig},
    peer,
    tls::test_certs::{TestAuthority, set_up_node_folder},
    traffic::ListenerMetrics,
};
use claviger_core::name::NodeId;
use claviger_env::network::{FrameKind, PeerListener, SharedListener};
use std::net::SocketAddr;
use tempfile::TempDir;
use tokio::sync::{Notify, watch};

/// Echoes a frame's body behind its sender's number. Refuses the body `refuse`, and never answers `hang`.
struct EchoListener;

impl PeerListener for EchoListener {
    fn handle(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<bytes::Bytes, String>> {
        Box::pin(async move {
            match &frame.body[..] {
                b"refuse" => Err("not of this cluster".into()),
                b"hang" => std::future::pending().await,
                body => Ok([from.claimed_id.to_string().as_bytes(), b": ", body].concat().into()),
            }
        })
    }
}

/// Answers when the test allows it.
#[derive(Clone, Default)]
struct GatedListener {
    frames_received: Arc<AtomicU64>,
    arrived: Arc<Notify>,
    release: Arc<Notify>,
}

impl PeerListener for GatedListener {
    fn handle(&self, _: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<bytes::Bytes, String>> {
        let gate = self.clone();
        Box::pin(async move {
            gate.frames_received.fetch_add(1, Ordering::SeqCst);
            gate.arrived.notify_one();
            gate.release.notified().await;
            Ok([b"1: ", &frame.body[..]].concat().into())
        })
    }
}

/// A proxy that counts its connections. It forwards both ways while `open` is true.
struct TestProxy {
    address: SocketAddr,
    open: watch::Sender<bool>,
    connections: Arc<AtomicU64>,
}

impl TestProxy {
    async fn start(target: SocketAddr) -> TestProxy {
        let listener = listen::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (address, connections) = (listener.local_addr().unwrap(), Arc::<AtomicU64>::default());
        let (open, opened) = watch::channel(true);
        let counted = connections.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                counted.fetch_add(1, Ordering::SeqCst);
                tokio::spawn(forward_while_gate_is_open(stream, target, opened.clone()));
            }
        });
        TestProxy { address, open, connections }
    }
}

async fn forward_while_gate_is_open(mut near: TcpStream, target: SocketAddr, mut open: watch::Receiver<bool>) {
    let Ok(mut far) = TcpStream::connect(target).await else { return };
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut near, &mut far) => return,
        _ = open.wait_for(|open| !open) => {}
    }
    // Both ends stay open, but nothing is forwarded.
    _ = open.wait_for(|open| *open).await;
}

/// A connection from `side` to `to`, after the handshake.
async fn dial_tls(side: &TestPeer, to: SocketAddr, protocol: &[u8]) -> TlsStream<TcpStream> {
    let mut config = side.tls.configs().dial.as_ref().clone();
    config.alpn_protocols = vec![protocol.to_vec()];
    let stream = TcpStream::connect(to).await.unwrap();
    TlsConnector::from(Arc::new(config)).connect(ServerName::from(to.ip()), stream).await.unwrap()
}

/// Sends `bytes`, and returns the number of bytes that arrive until the peer closes the connection.
async fn send_and_count_reply_bytes(mut stream: TlsStream<TcpStream>, bytes: &[u8]) -> usize {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    stream.write_all(bytes).await.unwrap();
    let mut answer = Vec::new();
    let ended = tokio::time::timeout(Duration::from_secs(5), stream.read_to_end(&mut answer)).await;
    // An orderly end and an error are both right.
    let _ = ended.expect("the other end closes the connection");
    answer.len()
}

struct TestPeer {
    tls: Arc<LiveTls>,
    _folder: TempDir,
}

fn new_test_peer(number: u64, peers: &TestAuthority) -> TestPeer {
    let folder = tempfile::tempdir().unwrap();
    let config = set_up_node_folder(folder.path(), number, &TestAuthority::new(), peers);
    TestPeer { tls: LiveTls::load(&config, Arc::new(MachineClock)).unwrap(), _folder: folder }
}

/// Serves frames until the returned sender is dropped.
fn serve_echo(side: &TestPeer) -> (SocketAddr, watch::Sender<bool>) {
    serve_frames_with_handler(side, Arc::new(EchoListener), ListenerMetrics::default())
}

fn serve_frames_with_handler(
    side: &TestPeer,
    node: SharedListener,
    traffic: ListenerMetrics,
) -> (SocketAddr, watch::Sender<bool>) {
    let listener = listen::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = watch::channel(false);
    let (tls, domain) = (side.tls.clone(), side.tls.configs().domain.clone());
    let limits =
        LimitsSection { handshakes: 8, connections: 8, streams_per_connection: 64, ..LimitsSection::default() };
    let listener_config = ListenerConfig {
        tls,
        port: ListenerKind::Peers,
        protocol: peer_framing::PROTOCOL,
        only_while_healthy: None,
        service: None,
        admit: Box::new(move |leaf, _| parse_peer_certificate(&leaf, &domain).ok()),
        close_reason: Box::new(|_| None),
        more_follows: Box::new(|| false),
        clock: Arc::new(MachineClock),
        limits,
        traffic,
    };
    let layer = crate::in_flight::InFlightLimit::new(1_024, None, ListenerMetrics::default());
    tokio::spawn(peer::serve_peer_connections(listener, listener_config, node, layer, stopped));
    (address, stop)
}

fn new_peer_network(side: &TestPeer) -> PeerNetwork {
    PeerNetwork::new(side.tls.clone(), Arc::new(MachineClock))
}

async fn call_node_2_with_text(
    network: &PeerNetwork,
    to: SocketAddr,
    body: &str,
    ms: u64,
) -> Result<String, PeerCallFailed> {
    let frame = Frame { kind: FrameKind::Raft, body: body.to_owned().into() };
    let answer = network.call(&to.to_string(), frame, Duration::from_millis(ms)).await?;
    assert_eq!(answer.from.claimed_id, NodeId(2));
    Ok(String::from_utf8(answer.body.to_vec()).unwrap())
}

#[tokio::test]
async fn a_frame_is_answered_with_the_certificates_of_both_ends() {
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let (to, _stop) = serve_echo(&two);
    let network = new_peer_network(&one);
    let many = (0..50).map(|_| call_node_2_with_text(&network, to, "hello", 5_000));
    for answer in futures_util::future::join_all(many).await {
        assert_eq!(answer.unwrap(), "1: hello");
    }
    let refused = PeerCallFailed::Refused("not of this cluster".into());
    assert_eq!(call_node_2_with_text(&network, to, "refuse", 5_000).await, Err(refused));
    let large = "x".repeat(FRAME_BYTES_MAX - 8);
    assert_eq!(call_node_2_with_text(&network, to, &large, 10_000).await.unwrap().len(), FRAME_BYTES_MAX - 5);
    let over = PeerCallFailed::Refused("the frame is too long".into());
    assert_eq!(call_node_2_with_text(&network, to, &"x".repeat(FRAME_BYTES_MAX + 1), 5_000).await, Err(over));
    assert_eq!(call_node_2_with_text(&network, to, "still", 5_000).await.unwrap(), "1: still");
}

#[tokio::test]
async fn a_call_ends_at_its_deadline_and_the_connection_stays() {
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let (to, _stop) = serve_echo(&two);
    let network = new_peer_network(&one);
    assert_eq!(call_node_2_with_text(&network, to, "first", 5_000).await.unwrap(), "1: first");
    let begun = Instant::now();
    assert_eq!(call_node_2_with_text(&network, to, "hang", 200).await, Err(PeerCallFailed::TimedOut));
    assert!(begun.elapsed() < Duration::from_secs(2));
    assert_eq!(call_node_2_with_text(&network, to, "next", 5_000).await.unwrap(), "1: next");
}

#[tokio::test]
async fn peer_is_reachable_only_while_it_listens() {
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let listener = listen::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let nobody = listener.local_addr().unwrap();
    drop(listener);
    let network = new_peer_network(&one);
    assert_eq!(call_node_2_with_text(&network, nobody, "hello", 5_000).await, Err(PeerCallFailed::Unreachable));
    let (to, stop) = serve_echo(&two);
    assert_eq!(call_node_2_with_text(&network, to, "hello", 5_000).await.unwrap(), "1: hello");
    stop.send(true).unwrap();
    let gone = async {
        while call_node_2_with_text(&network, to, "hello", 1_000).await.is_ok() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), gone).await.unwrap();
}

#[tokio::test]
async fn stopping_listener_answers_frames_in_flight_and_reads_no_more() {
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let gate = GatedListener::default();
    let (to, stop) = serve_frames_with_handler(&two, Arc::new(gate.clone()), ListenerMetrics::default());
    let network = new_peer_network(&one);
    let stopping = async {
        gate.arrived.notified().await;
        stop.send(true).unwrap();
        assert_eq!(call_node_2_with_text(&network, to, "late", 200).await, Err(PeerCallFailed::TimedOut));
        gate.release.notify_one();
    };
    let (answer, ()) = tokio::join!(call_node_2_with_text(&network, to, "in flight", 10_000), stopping);
    assert_eq!(answer.unwrap(), "1: in flight");
    assert_eq!(gate.frames_received.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn peer_that_reads_no_answers_is_dropped() {
    use tokio::io::AsyncWriteExt;
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let traffic = ListenerMetrics::default();
    let (to, _stop) = serve_frames_with_handler(&two, Arc::new(EchoListener), traffic.clone());
    let mut stream = dial_tls(&one, to, peer_framing::PROTOCOL).await;
    let req = Ask { call: 1, kind: FrameKind::Raft as u32, within_ms: 60_000, body: vec![7; 1 << 20].into() };
    let bytes = [&u32::try_from(req.encoded_len()).unwrap().to_be_bytes()[..], &req.encode_to_vec()].concat();
    // Sends more than both systems can buffer, until writing fails.
    let sending = async { while stream.write_all(&bytes).await.is_ok() {} };
    tokio::time::timeout(Duration::from_secs(20), sending)
        .await
        .expect("the connection is closed while the peer still sends");
    assert_eq!(traffic.connections.get(), 0);
}

#[tokio::test]
async fn refuses_a_peer_of_another_authority_at_both_ends() {
    let (ours, theirs) = (TestAuthority::new(), TestAuthority::new());
    let (one, two, stranger) = (new_test_peer(1, &ours), new_test_peer(2, &ours), new_test_peer(2, &theirs));
    let (good, _stop) = serve_echo(&two);
    let (bad, _stop_too) = serve_echo(&stranger);
    let network_of_one = new_peer_network(&one);
    assert_eq!(call_node_2_with_text(&network_of_one, bad, "hello", 5_000).await, Err(PeerCallFailed::Unreachable));
    assert_eq!(
        call_node_2_with_text(&new_peer_network(&stranger), good, "hello", 5_000).await,
        Err(PeerCallFailed::Unreachable)
    );
    assert_eq!(call_node_2_with_text(&network_of_one, good, "hello", 5_000).await.unwrap(), "1: hello");

    let probe = |at: std::net::SocketAddr, ms| network_of_one.probe(&at.to_string(), Duration::from_millis(ms));
    assert_eq!([probe(bad, 5_000).await, probe(good, 5_000).await], [PortState::Tls; 2]);
    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let at = mute.local_addr().unwrap();
    assert_eq!(probe(at, 200).await, PortState::NoTls);
    drop(mute);
    assert_eq!(probe(at, 5_000).await, PortState::NoListener);
}

#[tokio::test]
async fn silent_connection_is_dropped_and_dialled_again() {
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let (to, _stop) = serve_echo(&two);
    let (network, proxy) = (new_peer_network(&one), TestProxy::start(to).await);
    assert_eq!(call_node_2_with_text(&network, proxy.address, "hello", 5_000).await.unwrap(), "1: hello");
    proxy.open.send_replace(false);
    tokio::time::pause();
    let begun = tokio::time::Instant::now();
    assert_eq!(call_node_2_with_text(&network, proxy.address, "hello", 60_000).await, Err(PeerCallFailed::Unreachable));
    let most =
        peer_framing::KEEP_ALIVE_MS + peer_framing::KEEP_ALIVE_ANSWER_MS_MAX + 2 * peer_framing::LIVENESS_CHECK_MS;
    assert!(begun.elapsed() <= Duration::from_millis(most), "{:?}", begun.elapsed());
    tokio::time::resume();
    proxy.open.send_replace(true);
    assert_eq!(call_node_2_with_text(&network, proxy.address, "again", 5_000).await.unwrap(), "1: again");
}

#[tokio::test]
async fn silent_connection_stays_until_the_deadline_of_a_long_frame() {
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let (to, _stop) = serve_echo(&two);
    let (network, proxy) = (new_peer_network(&one), TestProxy::start(to).await);
    let long = "x".repeat(SHORT_BYTES_MAX + 1);
    call_node_2_with_text(&network, proxy.address, &long, 5_000).await.unwrap();

    proxy.open.send_replace(false);
    tokio::time::pause();
    assert_eq!(call_node_2_with_text(&network, proxy.address, &long, 20_000).await, Err(PeerCallFailed::TimedOut));
    let repeated = call_node_2_with_text(&network, proxy.address, &long, 20_000).await;
    assert_eq!(repeated, Err(PeerCallFailed::Unreachable), "the next frame does not keep it");
}

#[tokio::test]
async fn new_calls_leave_a_stalled_connection_but_not_an_idle_one() {
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let (to, _stop) = serve_echo(&two);
    let network = new_peer_network(&one);
    let pool_key = PoolKey { to: to.to_string(), long: false };
    let find_connection = async || network.0.reuse_connection_or_dial(&pool_key).unwrap().await.ok().unwrap();
    let pause = async || {
        tokio::time::pause();
        tokio::time::advance(STALLED_AFTER + Duration::from_millis(100)).await;
        tokio::time::resume();
    };

    call_node_2_with_text(&network, to, "hello", 5_000).await.unwrap();
    pause().await;
    let old = find_connection().await;
    assert!(old.replacement.lock().unwrap().is_none());

    // Neither a ping nor the peer's own time-out may answer during the next pause.
    call_node_2_with_text(&network, to, "hello", 5_000).await.unwrap();
    let hanging = call_node_2_with_text(&network, to, "hang", 60_000);
    assert!(tokio::time::timeout(Duration::from_millis(50), hanging).await.is_err());
    pause().await;
    assert!(Arc::ptr_eq(&find_connection().await.pending, &old.pending), "until the new one works");

    let replacement = old.replacement.lock().unwrap().clone().unwrap();
    let new = replacement.await.ok().unwrap();
    assert!(Arc::ptr_eq(&find_connection().await.pending, &new.pending));
}

#[tokio::test]
async fn a_long_frame_has_a_connection_of_its_own() {
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let (to, _stop) = serve_echo(&two);
    let (network, proxy) = (new_peer_network(&one), TestProxy::start(to).await);
    let long = "x".repeat(SHORT_BYTES_MAX + 1);
    for _ in 0..3 {
        assert_eq!(call_node_2_with_text(&network, proxy.address, "hello", 5_000).await.unwrap(), "1: hello");
        assert_eq!(call_node_2_with_text(&network, proxy.address, &long, 5_000).await.unwrap().len(), long.len() + 3);
    }
    assert_eq!(proxy.connections.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn frames_over_the_connection_limit_wait_for_their_turn() {
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let (to, _stop) = serve_echo(&two);
    let network = new_peer_network(&one);
    let hanging = futures_util::future::join_all((0..64).map(|_| call_node_2_with_text(&network, to, "hang", 300)));
    let waiting = async {
        tokio::task::yield_now().await;
        futures_util::future::join_all((0..200).map(|_| call_node_2_with_text(&network, to, "hello", 5_000))).await
    };
    let (hanging, waiting) = tokio::join!(hanging, waiting);
    assert!(hanging.into_iter().all(|answer| answer == Err(PeerCallFailed::TimedOut)));
    assert!(waiting.iter().all(|answer| matches!(answer, Ok(body) if body == "1: hello")), "{waiting:?}");
}

#[tokio::test]
async fn listener_closes_on_malformed_frames_and_wrong_alpn() {
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let (to, _stop) = serve_echo(&two);
    let network = new_peer_network(&one);
    let long = u32::try_from(peer_framing::MESSAGE_BYTES_MAX + 1).unwrap().to_be_bytes();
    for bytes in [&long[..], &[0, 0, 0, 3, 0xff, 0xff, 0xff]] {
        assert_eq!(
            send_and_count_reply_bytes(dial_tls(&one, to, peer_framing::PROTOCOL).await, bytes).await,
            0,
            "{bytes:?}"
        );
    }
    let mut config = one.tls.configs().dial.as_ref().clone();
    config.alpn_protocols = vec![listen::HTTP2.to_vec()];
    let stream = TcpStream::connect(to).await.unwrap();
    let connected = TlsConnector::from(Arc::new(config)).connect(ServerName::from(to.ip()), stream).await;
    assert!(connected.is_err(), "HTTP/2 is not spoken here");
    let mut silent = one.tls.configs().dial.as_ref().clone();
    silent.alpn_protocols.clear();
    let stream = TcpStream::connect(to).await.unwrap();
    let connected = TlsConnector::from(Arc::new(silent)).connect(ServerName::from(to.ip()), stream).await.unwrap();
    assert_eq!(send_and_count_reply_bytes(connected, b"").await, 0, "a connection without ALPN is closed too");
    assert_eq!(call_node_2_with_text(&network, to, "still", 5_000).await.unwrap(), "1: still");
}

#[tokio::test]
async fn ping_is_answered_and_unknown_frame_kind_is_refused() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let (to, _stop) = serve_echo(&two);
    let mut stream = dial_tls(&one, to, peer_framing::PROTOCOL).await;
    for kind in [peer_framing::PING, 4_000] {
        let req = Ask { call: 7, kind, within_ms: 1_000, body: Bytes::new() };
        let bytes = [&u32::try_from(req.encoded_len()).unwrap().to_be_bytes()[..], &req.encode_to_vec()].concat();
        stream.write_all(&bytes).await.unwrap();
        let mut reply = vec![0; stream.read_u32().await.unwrap() as usize];
        stream.read_exact(&mut reply).await.unwrap();
        let reply = Reply::decode(&reply[..]).unwrap();
        assert_eq!(reply.call, 7);
        match reply.result.unwrap() {
            WireResult::Body(body) => assert!(kind == peer_framing::PING && body.is_empty()),
            WireResult::Refused(reason) => {
                assert_eq!((kind, &reason[..]), (4_000, "this release does not know this kind of frame"))
            }
        }
    }
}

#[tokio::test]
async fn ping_replies_are_empty() {
    use tokio::io::AsyncWriteExt;
    let peers = TestAuthority::new();
    let (one, two) = (new_test_peer(1, &peers), new_test_peer(2, &peers));
    let (to, _stop) = serve_echo(&two);
    let mut stream = dial_tls(&one, to, peer_framing::PROTOCOL).await;
    let req = Ask { call: 1, kind: peer_framing::PING, within_ms: 0, body: vec![7; 1 << 20].into() };
    let bytes = [&u32::try_from(req.encoded_len()).unwrap().to_be_bytes()[..], &req.encode_to_vec()].concat();
    for _ in 0..8 {
        stream.write_all(&bytes).await.unwrap();
    }
    let mut answers = Vec::new();
    while answers.len() < 8 * 8 {
        use tokio::io::AsyncReadExt;
        let more = tokio::time::timeout(Duration::from_secs(5), stream.read_buf(&mut answers));
        assert!(more.await.expect("an answer").unwrap() > 0);
    }
    assert!(answers.len() < 1_024, "{} bytes for eight pings", answers.len());
}
