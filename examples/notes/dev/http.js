// A small HTTP server for the development services. It answers only requests for this machine.

import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";

/** Listens on `port`, and returns the origin. `handle` gets `{ url, body }` and returns a `Response`. */
export async function serve(port, handle) {
  const server = createServer(async (request, response) => {
    let reply;
    try {
      const url = new URL(origin + request.url);
      // The database and the identity provider know each service by one origin, so localhost is redirected too.
      if (request.headers.host !== url.host) reply = Response.redirect(url);
      else reply = await handle({ url, body: await text(request) });
    } catch (error) {
      reply = new Response(error.message, { status: 400 });
    }
    response.writeHead(reply.status, Object.fromEntries(reply.headers)).end(Buffer.from(await reply.arrayBuffer()));
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
  const origin = `http://127.0.0.1:${server.address().port}`;
  return origin;
}
