//! Tests the client against scripted peers.

use std::io::Write;
use std::net::TcpListener;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

const LIMITS: ClientLimits = ClientLimits {
    timeout: Duration::from_secs(600),
    max_reply_bytes: 32,
};

/// Returns a client, and the peer's socket after it has sent `replies`.
async fn pair(replies: &[u8]) -> (RespClient, UnixStream) {
    let (ours, mut peer) = UnixStream::pair().unwrap();
    peer.write_all(replies).await.unwrap();
    (RespClient::over_unix(ours, LIMITS), peer)
}

#[tokio::test]
async fn replies_may_arrive_byte_by_byte() {
    let (mut client, mut peer) = pair(b"").await;
    tokio::spawn(async move {
        for byte in b"+OK\r\n\n-ERR no\r\n$3\r\na\r\n\r\n*1\r\n:7\r\n" {
            peer.write_u8(*byte).await.unwrap();
            tokio::task::yield_now().await;
        }
    });
    assert_eq!(client.status().await.unwrap(), b"+OK");
    assert_eq!(client.line().await.unwrap(), b"");
    assert!(matches!(client.status().await, Err(ClientError::Refused(text)) if text == "ERR no"));
    assert_eq!(client.line().await.unwrap(), b"$3");
    assert_eq!(client.string(3).await.unwrap(), b"a\r\n");
    assert_eq!(
        client.value().await.unwrap(),
        RespValue::Array(vec![RespValue::Int(7)])
    );
    assert!(matches!(client.line().await, Err(ClientError::Closed)));
}

#[tokio::test]
async fn oversized_replies_are_rejected() {
    let (mut client, _peer) = pair(format!("+{}\r\n", "x".repeat(30)).as_bytes()).await;
    assert!(matches!(client.line().await, Err(ClientError::TooLarge)));
    assert!(matches!(client.value().await, Err(ClientError::TooLarge)));
    assert!(matches!(
        client.string(usize::MAX).await,
        Err(ClientError::TooLarge)
    ));
    client.limits.max_reply_bytes += 1;
    assert_eq!(client.line().await.unwrap().len(), 31);
}

#[tokio::test]
async fn a_stalled_peer_times_out() {
    let (mut client, _peer) = pair(b"+OK").await;
    client.limits.timeout = Duration::from_millis(1);
    assert!(matches!(client.line().await, Err(ClientError::Timeout)));
    client.queue_encoded(&vec![0; 16 << 20]);
    assert!(matches!(client.flush().await, Err(ClientError::Timeout)));
}

#[tokio::test]
async fn a_pipeline_larger_than_the_socket_buffers_does_not_deadlock() {
    const LINES: usize = 1 << 16;
    let (mut client, mut peer) = pair(b"").await;
    tokio::spawn(async move {
        let (mut commands, mut replies) = peer.split();
        tokio::io::copy(&mut commands, &mut replies).await
    });
    client.queue_encoded(&b"+a line that the peer echoes\r\n".repeat(LINES));
    for _ in 0..LINES {
        client.status().await.unwrap();
    }
    assert!(client.is_idle());
}

#[tokio::test]
async fn a_rejection_is_read_although_the_write_fails() {
    let (mut client, peer) = pair(b"-ERR max number of clients reached\r\n").await;
    drop(peer);
    client.limits.max_reply_bytes = 100;
    assert!(matches!(
        client.log_in(b"", b"secret").await,
        Err(ClientError::Refused(_))
    ));
    assert!(!client.is_idle());
}

#[tokio::test]
async fn login_leaves_out_what_is_empty() {
    let (mut client, mut peer) = pair(b"").await;
    client.log_in(b"user", b"").await.unwrap();
    let expected = b"*2\r\n$4\r\nAUTH\r\n$1\r\np\r\n";
    let (login, ()) = tokio::join!(client.log_in(b"", b"p"), async {
        let mut command = vec![0; expected.len()];
        peer.read_exact(&mut command).await.unwrap();
        assert_eq!(command, expected);
        peer.write_all(b"+OK\r\n").await.unwrap();
    });
    login.unwrap();
}

#[tokio::test]
async fn a_handover_loses_no_bytes() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = ConnectOptions {
        host: "127.0.0.1",
        port: listener.local_addr().unwrap().port(),
        tls: None,
        source: None,
        timeout: LIMITS.timeout,
    };
    let mut client = RespClient::connect(options, LIMITS).await.unwrap();
    let (mut peer, _) = listener.accept().unwrap();
    peer.write_all(b"+CONTINUE\r\nearly").unwrap();
    assert_eq!(client.line().await.unwrap(), b"+CONTINUE");
    let (mut stream, mut received) = client.into_blocking().unwrap();
    peer.write_all(b" late").unwrap();
    drop(peer);
    let mut buffer = [0; 16];
    while let Some(bytes @ 1..) = stream.read(&mut buffer).unwrap() {
        received.extend_from_slice(&buffer[..bytes]);
    }
    assert_eq!(received, b"early late");
}
