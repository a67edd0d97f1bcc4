#!/bin/bash
# Socket.IO: two servers share their rooms through the Redis adapter, plain and sharded. PORT is the RESP port; USER and DB are not used.
. "$(dirname "$0")/common.bash"
from_npm socket.io@4.8.4 socket.io-client@4.8.4 @socket.io/redis-adapter@8.3.0 @socket.io/redis-emitter@5.1.0 ioredis@5.6.1
node --input-type=module <<'JS'
import assert from 'assert'; import { createServer } from 'http'; import Redis from 'ioredis'; import { Server } from 'socket.io'; import { io } from 'socket.io-client'
import { createAdapter, createShardedAdapter } from '@socket.io/redis-adapter'; import { Emitter } from '@socket.io/redis-emitter'
const redis = () => new Redis(+process.env.PGPORT, process.env.PGHOST)
const next = (socket, event) => new Promise(heard => socket.once(event, heard))
for (const adapter of [createAdapter, createShardedAdapter]) {
  const start = async () => {
    const http = createServer(), listener = redis(), server = new Server(http, { adapter: adapter(redis(), listener) })
    server.on('connection', socket => socket.join('lobby'))
    server.on('count', answer => answer(server.engine.clientsCount))
    await new Promise(ready => http.listen(0, '127.0.0.1', ready))
    const client = io(`http://127.0.0.1:${http.address().port}`, { transports: ['websocket'] })
    client.on('vote', answer => answer('yes'))
    await next(client, 'connect')
    await listener.ping()
    return [server, client]
  }
  const [[first, ada], [second, bob]] = [await start(), await start()]
  const heard = Promise.all([next(ada, 'news'), next(bob, 'news')]), message = { text: 'hello', file: Buffer.alloc(100000, 255) }
  first.to('lobby').emit('news', message)
  assert.deepEqual(await heard, [message, message])
  assert.deepEqual((await second.in('lobby').fetchSockets()).map(socket => socket.id).sort(), [ada.id, bob.id].sort())
  assert.deepEqual(await first.timeout(10000).emitWithAck('vote'), ['yes', 'yes'])
  assert.deepEqual(await first.serverSideEmitWithAck('count'), [1])
  if (adapter === createAdapter) {
    const outside = next(bob, 'alarm')
    new Emitter(redis()).to('lobby').emit('alarm', 7)
    assert.equal(await outside, 7)
  }
  const gone = next(bob, 'disconnect')
  first.in('lobby').disconnectSockets()
  assert.equal(await gone, 'io server disconnect')
}
process.exit(0)
JS
