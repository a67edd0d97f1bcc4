// A service worker that keeps a copy of each file that the page loads, so that the page also opens without a connection.

onfetch = (event) => {
  const { origin, pathname } = new URL(event.request.url);
  if (origin === location.origin && event.request.method === "GET") event.respondWith(load(event.request, pathname));
};

async function load(request, path) {
  const cache = await caches.open("notes");
  const response = await fetch(request).catch(() => Response.error());
  if (!response.ok) return (await cache.match(path)) ?? response;
  await cache.put(path, response.clone());
  return response;
}
