//! Tests for each request limit and for the release of permits.

use http_body::Body as _;

use super::*;

const ONE: Who = Who::Certificate(1);

#[test]
fn crowd_of_one_certificate_is_bounded_and_leaves_room_for_others() {
    let crowd = Crowd::default();
    let mut places: Vec<Place> =
        (0..REQUESTS_MAX).filter_map(|_| crowd.enter(ONE, false)).collect();
    assert_eq!(places.len(), REQUESTS_MAX);
    assert!(crowd.enter(ONE, false).is_none());
    assert!(crowd.enter(ONE, true).is_some(), "streams are counted for themselves");
    assert!(crowd.enter(Who::Certificate(2), false).is_some());
    assert!(crowd.enter(Who::Stranger, false).is_some());
    places.pop();
    assert!(crowd.enter(ONE, false).is_some(), "a place was given back");
    places.clear();
    assert!(crowd.lock().under_way.is_empty());
}

#[test]
fn crowd_of_strangers_is_one() {
    let crowd = Crowd::default();
    let places: Vec<Place> =
        (0..=STRANGERS_MAX).filter_map(|_| crowd.enter(Who::Stranger, false)).collect();
    assert_eq!(places.len(), STRANGERS_MAX);
}

/// A body that yields its chunks and then stalls forever.
struct Unended(Vec<Bytes>);

impl http_body::Body for Unended {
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
    let body = Body::new(Unended(pieces));
    let mut body = Arriving { body, left: MESSAGE_BYTES_MAX, until: None };
    loop {
        let frame = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        if let Err(status) = frame.expect("it never ends") {
            return ApiError::from(status);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn crowd_request_that_is_too_long_or_never_ends_is_given_up() {
    let piece = Bytes::from_static(&[0; 64 << 10]);
    let error = first_error(vec![piece.clone(); 5]).await;
    assert_eq!(error.code(), Code::TooLarge, "{error}");
    assert!(error.message().contains("262144"), "{error}");
    let error = first_error(vec![piece; 4]).await;
    assert_eq!(error.code(), Code::DeadlineExceeded, "{error}");
}
