use duractor_derive::entity;

#[entity(kind = "cart")]
impl Cart {
    fn apply(items: &mut Items, event: &Added) {}

    #[command]
    async fn is_async(sku: String) -> Effect<Self, ()> {}

    #[command]
    fn changes_self(&mut self) {}

    #[command]
    fn changes_the_state(items: &mut Items) {}

    #[command]
    fn borrows(sku: &str) {}

    #[command]
    fn lends(items: &Items) -> &str {}

    #[command]
    fn returns_events(sku: String) -> Result<Vec<Added>, Full> {}

    #[command]
    fn has_no_reply_type() -> Effect<Self> {}

    #[command]
    fn uses_anyhow() -> anyhow::Result<Effect<Self, ()>> {}

    #[command]
    fn is_generic<T>(value: T) {}

    #[command]
    fn delete() -> Effect<Self, ()> {}

    #[command(reply = u32)]
    fn repeats_the_reply() -> u32 {}

    #[command]
    fn count() -> u32 {}

    #[command(name = "Count")]
    fn has_the_same_name() -> u32 {}

    #[handle]
    fn handles_two(sku: String, quantity: u32) {}

    #[command]
    fn lacks_its_lookup(#[lookup(price)] price: u64) {}

    #[command]
    fn looks_at_the_state(#[lookup(stock)] stock: u64) {}

    #[command]
    fn borrows_twice(items: &Items, others: &Items) {}

    #[command]
    fn defines_a_result(charge: Finished<Charge>) {}

    async fn stock(items: &Items) -> u64 {}
}

fn main() {}
