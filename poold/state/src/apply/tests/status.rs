//! Tests that the pool state's events and records describe operations accurately, e.g. name the requesting user.

use crate::apply::{
    template::tests::{create_from, golden},
    vm::tests::clone::settle,
};
use crate::{fixture::Pool, state::EventKind};

#[test]
fn a_vm_from_a_template_is_created_by_the_user_who_asked() {
    for (level, is_attributed) in [(5, false), (6, true)] {
        let mut pool = Pool::at_level(3, level);
        let template = golden(&mut pool);
        let task = create_from(&mut pool, template, "web");
        pool.state.tasks.get_mut(&task).unwrap().principal = "user-carol".to_owned();
        settle(&mut pool);
        let created = pool.state.events.iter().rfind(|event| event.kind == EventKind::VmCreated).unwrap();
        assert_eq!(created.message == "created by user-carol", is_attributed, "{created:?}");
    }
}
