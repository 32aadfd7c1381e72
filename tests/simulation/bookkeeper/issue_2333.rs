//! A reader that asked for the last add confirmed was content with the answer of one bookie. That had
//! missed all entries, and the ledger seemed to be empty.

use inkfast::ledger::EntryId;
use inkfast::{Error, Replication};

use crate::process::simulate;
use crate::scenario::Scenario;

#[test]
fn one_bookie_does_not_speak_for_the_others() {
    simulate("bookkeeper::issue_2333::one_bookie_does_not_speak_for_the_others", || {
        let (mut scenario, [writer, reader]) = Scenario::start(3);
        let (ledger, [one, two, without]) = scenario.create(writer, Replication::DEFAULT);
        scenario.cut(writer, without, true);
        scenario.append(ledger, 10).unwrap();

        scenario.cut(reader, one, true);
        scenario.cut(reader, two, true);
        let last = scenario.last_add_confirmed(reader, ledger);
        assert!(matches!(last, Err(Error::NotEnoughBookies(_))), "{last:?}");

        scenario.cut(reader, one, false);
        let last = scenario.last_add_confirmed(reader, ledger);
        assert_eq!(last.unwrap(), Some(EntryId::new(9)));
    });
}
