//! Tests of requests that a migration interrupts.

use super::*;

#[test]
fn an_interrupted_flush_is_repeated_and_answered_on_the_target() {
    let mut guest = Guest::new();
    guest.set_up();
    guest.disk.is_interrupted.store(true, Ordering::SeqCst);
    guest.ask(VIRTIO_BLK_T_FLUSH, 0, &[]);
    let device = guest.transport.device();
    assert_eq!((guest.answered(), device.lacks_space()), (0, false));
    device.quiesce();
    assert!(device.drain(Instant::now()), "nothing is in flight");
    device.retry();
    let state = guest.transport.save();
    let target = Guest::on(guest.disk.clone(), guest.memory);
    target.transport.restore(&state).unwrap();
    target.disk.is_interrupted.store(false, Ordering::SeqCst);
    target.transport.device().resume();
    assert_eq!((target.answered(), target.status()), (1, VIRTIO_BLK_S_OK));
    assert_eq!(target.disk.calls(), [Call::Flush, Call::Flush]);
}
