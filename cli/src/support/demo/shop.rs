//! The topics, schemas and records of the sample workload.

use runtime::World;

pub(super) const ORDERS: &str = "shop.orders";
pub(super) const CLICKS: &str = "shop.clicks";
pub(super) const PAYMENTS: &str = "shop.payments";
pub(super) const INVENTORY: &str = "shop.inventory";
pub(super) const IMAGES: &str = "shop.images";
pub(super) const EMAILS: &str = "shop.emails";
pub(super) const DEAD_LETTERS: &str = "dlq.shop.emails";

/// Name, partitions and one setting.
pub(super) const TOPICS: [(&str, i32, (&str, &str)); 7] = [
    (ORDERS, 6, ("retention.ms", "604800000")),
    (CLICKS, 4, ("retention.ms", "86400000")),
    (PAYMENTS, 3, ("retention.ms", "604800000")),
    (INVENTORY, 2, ("cleanup.policy", "compact")),
    (IMAGES, 1, ("retention.ms", "3600000")),
    (EMAILS, 2, ("retention.ms", "86400000")),
    (DEAD_LETTERS, 1, ("errors.deadletterqueue.group.enable", "true")),
];

const PRODUCTS: [&str; 8] =
    ["kettle", "teapot", "grinder", "mug-blue", "mug-white", "filter-paper", "scale", "thermos"];
const COUNTRIES: [&str; 6] = ["DE", "US", "JP", "BR", "IN", "FR"];

/// Subject, schema type and text. The last schema is the one that orders are written with.
pub(super) fn schemas() -> [(String, &'static str, String); 3] {
    let click = r#"{"title":"Click","type":"object","required":["page"],"properties":{
        "page":{"type":"string"},"referrer":{"type":"string"},"country":{"type":"string"},
        "load_ms":{"type":"integer"}}}"#;
    [
        (format!("{CLICKS}-value"), "JSON", click.to_owned()),
        (format!("{ORDERS}-value"), "AVRO", order_schema(1)),
        (format!("{ORDERS}-value"), "AVRO", order_schema(2)),
    ]
}

pub(super) fn order_schema(version: u32) -> String {
    let coupon = r#",{"name":"coupon","type":["null","string"],"default":null}"#;
    let added = if version > 1 { coupon } else { "" };
    format!(
        r#"{{"type":"record","name":"Order","namespace":"shop","fields":[
        {{"name":"id","type":"long"}},{{"name":"country","type":"string"}},
        {{"name":"total_cents","type":"int"}},
        {{"name":"items","type":{{"type":"array","items":{{"type":"record","name":"Item","fields":[
            {{"name":"sku","type":"string"}},{{"name":"quantity","type":"int"}}]}}}}}}{added}]}}"#
    )
}

fn pick(world: &World, choices: &[&'static str]) -> &'static str {
    choices[world.random() as usize % choices.len()]
}

fn customer(world: &World) -> String {
    format!("customer-{}", 1000 + world.random() % 200)
}

/// A time-ordered id that needs more than the 53 bits of a JavaScript number.
fn id(world: &World) -> u64 {
    (world.wall_ms().unsigned_abs() << 20) | (world.random() >> 44)
}

/// A key, and a value as JSON.
pub(super) fn order(world: &World) -> (String, String) {
    let items = (0..=world.random() % 3).map(|_| {
        format!(r#"{{"sku":"{}","quantity":{}}}"#, pick(world, &PRODUCTS), 1 + world.random() % 3)
    });
    let (items, id) = (items.collect::<Vec<_>>().join(","), id(world));
    let (country, cents) = (pick(world, &COUNTRIES), 490 + world.random() % 200 * 100);
    let coupon = pick(world, &["null", "null", "null", r#""WELCOME10""#]);
    let order = format!(
        r#"{{"id":{id},"country":"{country}","total_cents":{cents},"items":[{items}],"coupon":{coupon}}}"#
    );
    (customer(world), order)
}

/// A product and its stock, or a tombstone.
pub(super) fn stock(world: &World) -> (&'static str, Option<String>) {
    let (count, site) = (world.random() % 30, pick(world, &["Hamburg", "Osaka", "Denver"]));
    let stock = format!(r#"{{"in_stock":{count},"warehouse":"{site}"}}"#);
    (pick(world, &PRODUCTS), (count > 0).then_some(stock))
}

pub(super) fn email(customer: &str, is_invalid: bool) -> String {
    let at = if is_invalid { "(at)" } else { "@" };
    format!(r#"{{"to":"{customer}{at}example.com","template":"order-confirmation"}}"#)
}

pub(super) fn click(world: &World) -> (String, String) {
    let (product, country) = (pick(world, &PRODUCTS), pick(world, &COUNTRIES));
    let (referrer, load) = (pick(world, &["search", "newsletter", "direct"]), world.random() % 400);
    let click = format!(
        r#"{{"page":"/products/{product}","referrer":"{referrer}","country":"{country}","load_ms":{load}}}"#
    );
    (format!("session-{:04x}", world.random() % 4096), click)
}

pub(super) fn payment(world: &World) -> (String, String) {
    let (id, cents) = (id(world), 490 + world.random() % 200 * 100);
    let method = pick(world, &["card", "invoice", "transfer"]);
    (customer(world), format!(r#"{{"order_id":{id},"cents":{cents},"method":"{method}"}}"#))
}

/// A file name, and 2 KiB of binary data.
pub(super) fn image(world: &World) -> (String, Vec<u8>) {
    let bytes = (0..256).flat_map(|_| world.random().to_le_bytes());
    (
        format!("{}.jpg", pick(world, &PRODUCTS)),
        [0xff, 0xd8, 0xff, 0xe0].into_iter().chain(bytes).collect(),
    )
}
