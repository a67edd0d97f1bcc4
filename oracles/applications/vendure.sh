#!/bin/bash
# Vendure, a shop: its schema and sample products, the search index, a customer's order, its payment and its delivery.
. "$(dirname "$0")/common.bash"
from_npm @vendure/core@3.7.3 @vendure/create@3.7.3 pg@8.13.1
PORT=$(free_port)
export PORT VENDURE_DISABLE_TELEMETRY=true
cat >config.js <<'JS'
const { DefaultJobQueuePlugin, DefaultSchedulerPlugin, DefaultSearchPlugin, dummyPaymentHandler } = require("@vendure/core");
const { PGHOST: host, PGPORT: port, PGUSER: username, PGDATABASE: database, PORT } = process.env;
module.exports = synchronize => ({
  apiOptions: { hostname: "127.0.0.1", port: +PORT },
  authOptions: { tokenMethod: "bearer", requireVerification: false, superadminCredentials: { identifier: "ada", password: "secret-word" } },
  dbConnectionOptions: { type: "postgres", host, port: +port, username, database, synchronize },
  paymentOptions: { paymentMethodHandlers: [dummyPaymentHandler] },
  importExportOptions: { importAssetsDir: "node_modules/@vendure/create/assets/images" },
  plugins: [DefaultJobQueuePlugin.init({ useDatabaseForBuffer: true }), DefaultSchedulerPlugin.init(), DefaultSearchPlugin.init({ indexStockStatus: true })],
});
JS
# The steps of its installer, without the pictures, which need a plugin with a native library.
node - <<'JS'
const fs = require("fs"), { bootstrap } = require("@vendure/core"), { populate } = require("@vendure/core/cli");
const assets = "./node_modules/@vendure/create/assets/", data = require(assets + "initial-data.json");
for (const collection of data.collections) delete collection.assetPaths;
fs.writeFileSync("products.csv", fs.readFileSync(assets + "products.csv", "utf8").replace(/[\w-]+\.jpg\|?/g, ""));
populate(() => bootstrap(require("./config")(true)), data, "products.csv").then(app => app.close()).then(() => process.exit());
JS
has_tables 70
[ ! -e vendure-import-error.log ] || { cat vendure-import-error.log; false; }
node -e 'const v = require("@vendure/core"); v.bootstrap(require("./config")(false)).then(app => app.get(v.JobQueueService).start())' &
await "http://127.0.0.1:$PORT/health"
node - <<'JS'
const { deepStrictEqual: same, ok } = require("assert");

function client(api) {
  let token = "";
  return async query => {
    const headers = { "Content-Type": "application/json", Authorization: "Bearer " + token, Connection: "close" };
    const answer = await fetch(`http://127.0.0.1:${process.env.PORT}/${api}`, { method: "POST", headers, body: JSON.stringify({ query }) });
    token = answer.headers.get("vendure-auth-token") ?? token;
    const { data, errors } = await answer.json();
    ok(!errors, query + JSON.stringify(errors));
    return Object.values(data)[0];
  };
}
const admin = client("admin-api"), shop = client("shop-api");
const change = async (api, call, type, fields = "") => {
  const result = await api(`mutation { ${call} { __typename ${fields && `... on ${type} { ${fields} }`} } }`);
  same(result.__typename, type, call + JSON.stringify(result));
  return result;
};
const count = async (api, list) => (await api(`{ ${list} { totalItems } }`)).totalItems;
const names = async input => (await shop(`{ search(input: { groupByProduct: true, ${input} }) { items { productName } } }`)).items.map(item => item.productName);
// A change queues its jobs after it has answered, so this also waits for their effect on the search index.
async function jobsDone(kettles) {
  const pending = () => count(admin, "jobs(options: { filter: { isSettled: { eq: false } } })");
  for (let i = 0; await pending() || (await names('term: "kettle"')).length != kettles; i++) {
    ok(i < 600, "jobs are left, or the search index is behind");
    await new Promise(resolve => setTimeout(resolve, 2000));
  }
  same(await count(admin, 'jobs(options: { filter: { state: { eq: "FAILED" } } })'), 0);
}

(async () => {
  await change(admin, 'login(username: "ada", password: "secret-word")', "CurrentUser");
  await jobsDone(0);
  await change(admin, "reindex", "Job");
  const product = await change(admin, 'createProduct(input: { translations: [{ languageCode: en, name: "Copper Kettle", slug: "kettle", description: "Boils water" }] })', "Product", "id");
  const [variant] = await admin(`mutation { createProductVariants(input: [{ productId: ${product.id}, sku: "K1", price: 2000, stockOnHand: 5, trackInventory: TRUE,
    translations: [{ languageCode: en, name: "Copper Kettle" }] }]) { id } }`);
  await change(admin, `createPromotion(input: { enabled: true, couponCode: "TEN", perCustomerUsageLimit: 1, conditions: [], translations: [{ languageCode: en, name: "Ten" }],
    actions: [{ code: "order_percentage_discount", arguments: [{ name: "discount", value: "10" }] }] })`, "Promotion");
  await jobsDone(1);

  same(await count(shop, "products"), 55);
  same(await count(shop, "collections"), 9);
  same(await count(admin, 'products(options: { filter: { name: { contains: "kettle" } }, sort: { name: ASC } })'), 1);
  same(await names('term: "kettle"'), ["Copper Kettle"]);
  same((await names('term: "laptop"'))[0], "Laptop");
  same(await names('collectionSlug: "plants", sort: { name: ASC }, take: 2'), ["Aloe Vera", "Assorted Indoor Succulents"]);
  const { facetValues } = await shop("{ search(input: { groupByProduct: true, inStock: true }) { facetValues { count facetValue { id name } } collections { count } } }");
  const apple = facetValues.find(value => value.facetValue.name == "Apple");
  same((await names(`facetValueFilters: [{ and: ${apple.facetValue.id} }]`)).sort(), ["Laptop", "Tablet"]);
  const laptop = await shop('{ product(slug: "laptop") { variants { priceWithTax stockLevel options { code } } collections { breadcrumbs { name } } } }');
  same([laptop.variants.length, laptop.collections.length], [4, 2]);

  await change(shop, 'registerCustomerAccount(input: { emailAddress: "bob@example.com", firstName: "Bob", lastName: "Lee", password: "secret-word" })', "Success");
  await change(shop, 'login(username: "bob@example.com", password: "secret-word")', "CurrentUser");
  await change(shop, `addItemToOrder(productVariantId: ${variant.id}, quantity: 2)`, "Order");
  same((await change(shop, 'applyCouponCode(couponCode: "TEN")', "Order", "subTotal")).subTotal, 3600);
  await change(shop, 'setOrderShippingAddress(input: { streetLine1: "1 High Street", countryCode: "GB" })', "Order");
  const [shipping] = await shop("{ eligibleShippingMethods { id } }");
  await change(shop, `setOrderShippingMethod(shippingMethodId: [${shipping.id}])`, "Order");
  await change(shop, 'transitionOrderToState(state: "ArrangingPayment")', "Order");
  const order = await change(shop, 'addPaymentToOrder(input: { method: "standard-payment", metadata: {} })', "Order", "id lines { id } payments { id }");
  await change(admin, `settlePayment(id: ${order.payments[0].id})`, "Payment");
  const parcel = await change(admin, `addFulfillmentToOrder(input: { lines: [{ orderLineId: ${order.lines[0].id}, quantity: 2 }],
    handler: { code: "manual-fulfillment", arguments: [{ name: "method", value: "post" }, { name: "trackingCode", value: "1" }] } })`, "Fulfillment", "id");
  await change(admin, `transitionFulfillmentToState(id: ${parcel.id}, state: "Delivered")`, "Fulfillment");
  same((await shop("{ activeCustomer { orders { items { state } } } }")).orders.items, [{ state: "Delivered" }]);
  same(await count(admin, 'orders(options: { filter: { customerLastName: { contains: "lee" } }, sort: { orderPlacedAt: DESC } })'), 1);
  ok((await admin(`{ order(id: ${order.id}) { history { totalItems } } }`)).history.totalItems > 5);
  same((await admin(`{ productVariant(id: ${variant.id}) { stockOnHand } }`)).stockOnHand, 3);
  same(await count(admin, "customers"), 1);
  await change(admin, `deleteProduct(id: ${product.id})`, "DeletionResponse");
  await jobsDone(0);
})();
JS
