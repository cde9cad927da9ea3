use duractor_derive::entity;

#[entity(kind = "catalog")]
impl Catalog {
    fn apply(items: &mut Items, event: &Added) {}

    #[command]
    fn plans(items: &Items) -> Result<Plans, Empty> {}

    #[command]
    fn send(text: String) {}

    #[command]
    fn admit(bucket: &mut Bucket) {}

    #[command]
    fn count(#[unstored] hits: u64) {}
}

fn main() {}
