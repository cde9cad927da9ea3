use duractor_derive::entity;

#[entity(kind = "cart")]
struct OnTheStruct;

#[entity]
impl NoKind {}

#[entity(kind = "shop/cart")]
impl Slash {}

#[entity(kind = "cart")]
impl EventSourced for OnTheTrait {}

#[entity(kind = "cart")]
impl NoApply {}

#[entity(kind = "cart")]
impl SelfIsTheState {
    fn apply(&mut self, event: Added) {}
}

#[entity(kind = "cart")]
impl Unmarked {
    fn apply(items: &mut Items, event: &Added) {}

    fn count(items: &Items) -> usize {}
}

fn main() {}
