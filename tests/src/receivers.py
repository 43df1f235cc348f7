"""Receives notifications on loopback. Prints its ports and then each message, as lines of JSON."""

import asyncio
import email.policy
import json
import ssl
import subprocess
from pathlib import Path

from aiosmtpd.smtp import SMTP, AuthResult


def record(**fields):
    print(json.dumps(fields), flush=True)


async def webhook(reader, writer):
    """Answers `/NAME` with the status in the file `NAME.status`, or never if that says `hang`."""
    request, _, head = (await reader.readuntil(b"\r\n\r\n")).decode().partition("\r\n")
    name = request.split()[1].split("?")[0].strip("/")
    headers = dict(email.message_from_string(head))
    body = await reader.readexactly(int(headers["content-length"]))
    script = Path(f"{name}.status")
    status = script.read_text() if script.exists() else "200"
    record(to=name, headers=headers, body=json.loads(body))
    if status != "hang":
        writer.write(f"HTTP/1.1 {status} X\r\ncontent-length: {len(request)}\r\n\r\n{request}".encode())
    await reader.read()
    writer.close()


class Mailbox:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("gone@"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        for address in envelope.rcpt_tos:
            record(to=address, headers=dict(mail), body=mail.get_content())
        return "250 OK"


def authenticate(server, session, envelope, mechanism, login):
    if login == (b"ann", b"s3cret"):
        return AuthResult(success=True)
    return AuthResult(success=False, handled=False, message=f"535 {login.password.decode()} is wrong")


async def main():
    command = """openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out ca.pem
        -subj /CN=receiver -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"""
    subprocess.run(command.split(), check=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("ca.pem", "key.pem")

    def smtp(wrapper, **options):
        loop = asyncio.get_running_loop()
        return loop.create_server(lambda: SMTP(Mailbox(), hostname="mail", **options), "127.0.0.1", 0, ssl=wrapper)

    login = {"authenticator": authenticate, "auth_required": True}
    servers = {
        "http": await asyncio.start_server(webhook, "127.0.0.1", 0),
        "https": await asyncio.start_server(webhook, "127.0.0.1", 0, ssl=tls),
        "none": await smtp(None),
        "starttls": await smtp(None, tls_context=tls, require_starttls=True, **login),
        "tls": await smtp(tls, auth_require_tls=False, **login),
    }
    record(**{name: server.sockets[0].getsockname()[1] for name, server in servers.items()})
    await asyncio.Event().wait()


asyncio.run(main())
