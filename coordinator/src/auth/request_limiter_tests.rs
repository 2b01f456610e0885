//! Tests for each request limit and for the release of permits.

use http_body::Body as _;

use super::*;

const ONE: RequestClientKey = RequestClientKey::Certificate(1);

#[test]
fn crowd_limit_applies_per_certificate() {
    let request_limiter = RequestLimiter::default();
    let mut places: Vec<InFlightPermit> =
        (0..REQUESTS_MAX).filter_map(|_| request_limiter.try_acquire(ONE, false)).collect();
    assert_eq!(places.len(), REQUESTS_MAX);
    assert!(request_limiter.try_acquire(ONE, false).is_none());
    assert!(request_limiter.try_acquire(ONE, true).is_some(), "streams are counted for themselves");
    assert!(request_limiter.try_acquire(RequestClientKey::Certificate(2), false).is_some());
    assert!(request_limiter.try_acquire(RequestClientKey::Anonymous, false).is_some());
    places.pop();
    assert!(request_limiter.try_acquire(ONE, false).is_some(), "a place was given back");
    places.clear();
    assert!(request_limiter.lock().in_flight.is_empty());
}

#[test]
fn crowd_limit_is_shared_by_anonymous_clients() {
    let request_limiter = RequestLimiter::default();
    let places: Vec<InFlightPermit> = (0..=ANONYMOUS_REQUESTS_MAX)
        .filter_map(|_| request_limiter.try_acquire(RequestClientKey::Anonymous, false))
        .collect();
    assert_eq!(places.len(), ANONYMOUS_REQUESTS_MAX);
}

/// A body that yields its chunks and then stalls forever.
struct StalledBody(Vec<Bytes>);

impl http_body::Body for StalledBody {
    type Data = Bytes;
    type Error = Status;
    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.0.pop().map_or(Poll::Pending, |piece| Poll::Ready(Some(Ok(Frame::data(piece)))))
    }
}

async fn first_error(pieces: Vec<Bytes>) -> ApiError {
    let body = Body::new(StalledBody(pieces));
    let mut body =
        LimitedRequestBody { body, max: MESSAGE_BYTES_MAX, left: MESSAGE_BYTES_MAX, until: None };
    loop {
        let frame = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        if let Err(status) = frame.expect("it never ends") {
            return ApiError::from(status);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn crowd_rejects_oversized_or_stalled_request() {
    let piece = Bytes::from_static(&[0; 64 << 10]);
    let error = first_error(vec![piece.clone(); 5]).await;
    assert_eq!(error.code(), Code::TooLarge, "{error}");
    assert!(error.message().contains("262144"), "{error}");
    let error = first_error(vec![piece; 4]).await;
    assert_eq!(error.code(), Code::DeadlineExceeded, "{error}");
}
