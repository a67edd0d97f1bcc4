"""A proxy that logs each Redis connection in as a role, for clients that send no `AUTH`. It prints its port.

python3 redis_login.py SERVER_PORT ROLE
"""

import asyncio
import contextlib
import sys

PORT, ROLE = sys.argv[1:]


async def forward(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


async def serve(from_client, to_client):
    from_server, to_server = await asyncio.open_connection("127.0.0.1", PORT)
    to_server.write(f"AUTH {ROLE} none\r\n".encode())
    if (answer := await from_server.readline()) != b"+OK\r\n":
        sys.exit(f"the login has failed: {answer}")
    await asyncio.gather(forward(from_client, to_server), forward(from_server, to_client))


async def main():
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


asyncio.run(main())
