//! The future that a function with the [`boxed`](crate::boxed) attribute returns.
//!
//! The body of an `async fn`, its drop code and everything that it awaits are compiled again in
//! every package that awaits it. A call through a function pointer prevents that.

use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::task::{Context, Poll};

type Slot<F> = Option<Pin<Box<F>>>;

/// A future on the heap, whose code is compiled only where it is created.
///
/// Unlike a `Box<dyn Future>`, it has exactly the lifetimes of `F`, and is `Send` if `F` is.
pub struct BoxedFuture<F: Future> {
    future: ManuallyDrop<Slot<F>>,
    poll: fn(&mut Slot<F>, &mut Context<'_>) -> Poll<F::Output>,
    drop: fn(&mut Slot<F>),
}

impl<F: Future> BoxedFuture<F> {
    /// Moves `future` to the heap.
    pub fn new(future: F) -> Self {
        Self { future: ManuallyDrop::new(Some(Box::pin(future))), poll, drop: clear }
    }
}

fn poll<F: Future>(slot: &mut Slot<F>, context: &mut Context<'_>) -> Poll<F::Output> {
    let Some(future) = slot else { unreachable!("only `drop` clears the slot") };
    future.as_mut().poll(context)
}

fn clear<F>(slot: &mut Slot<F>) {
    *slot = None;
}

impl<F: Future> Future for BoxedFuture<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.get_mut();
        (this.poll)(&mut this.future, context)
    }
}

impl<F: Future> Drop for BoxedFuture<F> {
    fn drop(&mut self) {
        (self.drop)(&mut self.future);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use futures::FutureExt;

    struct Guard<'a>(&'static str, &'a Mutex<Vec<&'static str>>);

    impl Drop for Guard<'_> {
        fn drop(&mut self) {
            self.1.lock().unwrap().push(self.0);
        }
    }

    impl Guard<'_> {
        #[proto::boxed]
        async fn run(self, _first: Guard<'_>, _: Guard<'_>, hangs: bool) -> Box<dyn ToString> {
            let _local = Guard("local", self.1);
            if hangs {
                std::future::pending::<()>().await;
            }
            Box::new(7)
        }
    }

    #[test]
    fn arguments_live_until_the_future_ends_or_is_cancelled() {
        for hangs in [false, true] {
            let dropped = Mutex::default();
            let guard = |name| Guard(name, &dropped);
            // `FutureExt::boxed` requires `Send`.
            let future = guard("self").run(guard("first"), guard("second"), hangs).boxed();
            assert!(dropped.lock().unwrap().is_empty());
            let output = future.now_or_never().map(|output| output.to_string());
            assert_eq!(output.as_deref(), (!hangs).then_some("7"));
            assert_eq!(*dropped.lock().unwrap(), ["local", "second", "first", "self"]);
        }
    }
}
