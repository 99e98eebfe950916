//! Tests that an object which the kernel refuses is closed and reported, and that all others are written.

use weft_rules::nft::{Chain, Family, Field, Rule, Table};
use weft_rules::{Subject, Versioned};

use super::*;
use crate::reconcile::flows::TranslationChanged;
use crate::reconcile::reconciler::Reconcile;

/// Test rules whose objects are a chain's name and the number of matches in its one rule. The kernel accepts at most
/// 64.
#[derive(Debug, Clone, Default, PartialEq)]
struct Matches(Vec<Arc<(String, u16)>>);

impl Rules for Matches {
    const TABLE: TableId = TableId::new(Family::Inet, "weft_test");
    type Builder = ();
    type Object = (String, u16);

    fn build(&self, (): &mut ()) -> Option<Arc<Table>> {
        let mut table = Table::new(Self::TABLE);
        for (name, count) in self.0.iter().map(AsRef::as_ref) {
            let rule = (0..*count).fold(Rule::new(), |rule, port| rule.ne(Field::Dport, port));
            table.add_chain(name.as_str(), Chain::new([rule]));
        }
        Some(Arc::new(table))
    }

    fn is_complete(&self) -> bool {
        true
    }

    fn objects(&self) -> Vec<Arc<Self::Object>> {
        self.0.clone()
    }

    fn name((name, _): &Self::Object) -> String {
        name.clone()
    }

    fn close(&mut self, is_chosen: impl Fn(&Arc<Self::Object>) -> bool) {
        self.0.retain(|object| !is_chosen(object));
    }
}

#[test]
#[ignore = "needs root"]
fn only_the_objects_that_the_kernel_refuses_are_closed() {
    in_namespace(async |_, _| {
        let folder = tempfile::tempdir().unwrap();
        let mut part =
            HostTable::new(TranslationChanged::default(), folder.path().join("timeout"), folder.path().join("ports"));
        let mut rules = Versioned::<Matches>::default();
        for too_large in [&[][..], &[3, 17], &[17], &[]] {
            let objects = (0..20).map(|number| {
                let count = if too_large.contains(&number) { 65 } else { 1 };
                Arc::new((format!("object{number:02}"), count))
            });
            rules.set(Matches(objects.collect()));
            let outcome = part.reconcile(&rules).await;
            let subjects: Vec<_> = outcome.errors.into_iter().map(|error| error.subject).collect();
            let names: Vec<_> = too_large.iter().map(|number| format!("object{number:02}")).collect();
            assert_eq!(subjects, Vec::from_iter(names.iter().cloned().map(Subject::Object)));
            let written = sh("nft list ruleset");
            assert_eq!(written.matches("chain object").count(), 20 - names.len());
            assert!(!names.iter().any(|name| written.contains(name)), "{written}");
        }
    });
}
