#!/bin/bash
# Medusa: its migrations, then a shop with a region, stock, products and a promotion, and an order from cart to delivery.
. "$(dirname "$0")/more.bash"
# It needs a newer Node.js than Debian's.
PATH=$HOME_OF_APP/env/bin:$PATH
_install() { _conda "$1" && _npm "${@:2}"; }
once _install nodejs=24 @medusajs/{medusa,framework,cli}@2.23.1
from_apt jq
ln -s "$HOME_OF_APP/node_modules" .
cp "$HOME_OF_APP/package.json" .
export PATH=$WORK/node_modules/.bin:$PATH HOME=$WORK MEDUSA_DISABLE_TELEMETRY=true NO_UPDATE_NOTIFIER=1 NODE_COMPILE_CACHE=$HOME_OF_APP/compiled
cat >medusa-config.js <<'JS'
module.exports = require("@medusajs/framework/utils").defineConfig({
  admin: { disable: true },
  projectConfig: { databaseUrl: process.env.URL, http: { jwtSecret: "only-for-this-test", cookieSecret: "only-for-this-test" } },
})
JS
medusa db:migrate
has_tables 100
medusa user --email ada@example.com --password secret-word
port=$(free_port)
medusa start --host 127.0.0.1 --port "$port" &
await "http://127.0.0.1:$port/health"
# call PATH [BODY] [OPTION...]
call() {
  curl --fail-with-body -gsS -o answer -H "Authorization: Bearer ${token:-}" -H "x-publishable-api-key: ${key:-}" "http://127.0.0.1:$port/$1" ${2:+--json "$2"} "${@:3}" ||
    { echo "$1: $(cat answer)" >&2; false; }
}
# get FILTER PATH [BODY]: a part of the answer.
get() { call "${@:2}" && jq -r "$1" answer; }
staff=$(get .token auth/user/emailpass '{"email": "ada@example.com", "password": "secret-word"}')
token=$staff
store=$(get '.stores[0].id' admin/stores)
call "admin/stores/$store" '{"name": "Orchard", "supported_currencies": [{"currency_code": "eur", "is_default": true}]}'
channel=$(get .sales_channel.id admin/sales-channels '{"name": "Web"}')
region=$(get .region.id admin/regions '{"name": "Europe", "currency_code": "eur", "countries": ["de", "fr"], "payment_providers": ["pp_system_default"]}')
call admin/tax-regions '{"country_code": "de", "provider_id": "tp_system", "default_tax_rate": {"name": "VAT", "code": "vat", "rate": 10}}'
call admin/api-keys '{"title": "Web", "type": "publishable"}'
key=$(jq -r .api_key.token answer)
call "admin/api-keys/$(jq -r .api_key.id answer)/sales-channels" "{\"add\": [\"$channel\"]}"
place=$(get .stock_location.id admin/stock-locations '{"name": "Barn", "address": {"address_1": "Lane 1", "country_code": "de"}}')
call "admin/stock-locations/$place/sales-channels" "{\"add\": [\"$channel\"]}"
call "admin/stock-locations/$place/fulfillment-providers" '{"add": ["manual_manual"]}'
set=$(get '.stock_location.fulfillment_sets[0].id' "admin/stock-locations/$place/fulfillment-sets?fields=*fulfillment_sets" '{"name": "Post", "type": "shipping"}')
zone=$(get '.fulfillment_set.service_zones[0].id' "admin/fulfillment-sets/$set/service-zones" '{"name": "Germany", "geo_zones": [{"type": "country", "country_code": "de"}]}')
profile=$(get .shipping_profile.id admin/shipping-profiles '{"name": "Boxes", "type": "default"}')
call admin/shipping-options "$(jq -n --arg zone "$zone" --arg profile "$profile" '{name: "Parcel", service_zone_id: $zone, shipping_profile_id: $profile,
  provider_id: "manual_manual", price_type: "flat", type: {label: "Parcel", code: "parcel"}, prices: [{currency_code: "eur", amount: 10}]}')"
category=$(get .product_category.id admin/product-categories '{"name": "Fruit", "is_active": true}')
for title in 'Green apples' 'Ripe pears'; do
  call admin/products "$(jq -n --arg title "$title" --arg channel "$channel" --arg profile "$profile" --arg category "$category" '{
    title: $title, status: "published", shipping_profile_id: $profile, sales_channels: [{id: $channel}], categories: [{id: $category}],
    options: [{title: "Size", values: ["S", "L"]}],
    variants: [("S", "L") as $size | {title: $size, sku: ($title[:1] + "-" + $size), options: {Size: $size}, prices: [{currency_code: "eur", amount: 20}]}]}')"
done
pears=$(jq -r .product.id answer)
stock=$(get '.inventory_items[0].id' 'admin/inventory-items?sku=G-L')
call "admin/inventory-items/$stock/location-levels" "{\"location_id\": \"$place\", \"stocked_quantity\": 50}"
call admin/promotions '{"code": "HALF", "type": "standard", "status": "active",
  "application_method": {"type": "percentage", "target_type": "items", "allocation": "across", "value": 50, "currency_code": "eur"}}'

login='{"email": "bob@example.com", "password": "secret-word"}'
token=$(get .token auth/customer/emailpass/register "$login")
call store/customers '{"email": "bob@example.com", "first_name": "Bob"}'
token=$(get .token auth/customer/emailpass "$login")
same 2 "$(get .count "store/products?category_id=$category")"
call "store/products?q=apple&region_id=$region&fields=*variants.calculated_price,%2Bvariants.inventory_quantity"
same '1 20 50' "$(jq -r '[.count, (.products[0].variants[] | select(.sku == "G-L") | .calculated_price.calculated_amount, .inventory_quantity)] | join(" ")' answer)"
variant=$(jq -r '.products[0].variants[] | select(.sku == "G-L").id' answer)
cart=$(get .cart.id store/carts "{\"region_id\": \"$region\", \"shipping_address\": {\"address_1\": \"Road 2\", \"country_code\": \"de\"}}")
call "store/carts/$cart/line-items" "{\"variant_id\": \"$variant\", \"quantity\": 3}"
call "store/carts/$cart/promotions" '{"promo_codes": ["HALF"]}'
parcel=$(get '.shipping_options[0].id' "store/shipping-options?cart_id=$cart")
same 44 "$(get .cart.total "store/carts/$cart/shipping-methods" "{\"option_id\": \"$parcel\"}")"
collection=$(get .payment_collection.id store/payment-collections "{\"cart_id\": \"$cart\"}")
call "store/payment-collections/$collection/payment-sessions" '{"provider_id": "pp_system_default"}'
order=$(get .order.id "store/carts/$cart/complete" '{}')
same "$order" "$(get '.orders[].id' store/orders)"

token=$staff
same "$order" "$(get '.orders[].id' 'admin/orders?q=bob&order=-created_at')"
items=$(get '{items: [{id: .order.items[0].id, quantity: 3}]}' "admin/orders/$order")
payment=$(jq -r '.order.payment_collections[0].payments[0].id' answer)
call "admin/payments/$payment/capture" '{}'
call "admin/orders/$order/fulfillments" "$items"
fulfillment=$(get '.order.fulfillments[0].id' "admin/orders/$order?fields=*fulfillments")
call "admin/orders/$order/fulfillments/$fulfillment/shipments" "$items"
call "admin/orders/$order/fulfillments/$fulfillment/mark-as-delivered" '{}'
same '44 captured delivered' "$(get '.order | "\(.total) \(.payment_status) \(.fulfillment_status)"' "admin/orders/$order")"
same 47 "$(get .inventory_item.stocked_quantity "admin/inventory-items/$stock")"
call "admin/payments/$payment/refund" '{"amount": 4}'
same partially_refunded "$(get .order.payment_status "admin/orders/$order")"
same 1 "$(get .count 'admin/customers?q=bob')"
call "admin/products/$pears" '' -X DELETE
same 'Green apples' "$(get '.products[].title' admin/products)"
