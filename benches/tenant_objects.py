"""The rows of tenants.py about tenants with a host, a CA and a sink each."""

import datetime
import importlib.util
import pathlib
import socket
import ssl
import struct
import time

import scale
import testbed
from clients import KEEP_ALIVE, PATIENCE, Failure, packet, text
from provider import RULES, Provider, name_of

# The tenants whose devices log in. They come first, so both sizes measure the same logins.
FEW = 10
LISTENER = '[[listeners]]\nkind = "tls"\naddress = "127.0.0.1:0"\ncert = "{certificate}"\nkey = "{key}"\n'


def host_of(number: int) -> str:
    return f"mqtt.{name_of(number)}.example"


class Authority:
    """A new CA. Starting openssl for each of 30,000 certificates would take minutes."""

    def __init__(self, name: str) -> None:
        # Here, so that the other rows run without the package.
        from cryptography.hazmat.primitives import serialization
        from cryptography.hazmat.primitives.asymmetric import ec

        self.name, self.key = name, ec.generate_private_key(ec.SECP256R1())
        form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        self.key_pem = self.key.private_bytes(*form).decode()

    def sign(self, subject: str) -> str:
        """A certificate for the CA's own key. With the CA's name, it is the CA's certificate."""
        from cryptography import x509
        from cryptography.hazmat.primitives import hashes, serialization

        names = [x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, it)]) for it in (self.name, subject)]
        now, day, public = datetime.datetime.now(datetime.UTC), datetime.timedelta(1), self.key.public_key()
        draft = x509.CertificateBuilder(names[0], names[1], public, x509.random_serial_number())
        draft = draft.not_valid_before(now - day).not_valid_after(now + 365 * day)
        draft = draft.add_extension(x509.BasicConstraints(subject == self.name, None), True)
        draft = draft.add_extension(x509.SubjectKeyIdentifier.from_public_key(public), False)
        draft = draft.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(public), False)
        if "." in subject:
            draft = draft.add_extension(x509.SubjectAlternativeName([x509.DNSName(subject)]), False)
        return str(draft.sign(self.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode())


def add_tenants(provider: Provider, numbers: range) -> None:
    """Also writes the certificate of a device for each of the first tenants."""

    def objects(number: int) -> object:
        ca = Authority(f"CA of {name_of(number)}")
        proof = ca.sign(provider.call("GET", f"tenants/{name_of(number)}/proof-name")["common_name"])
        if number < FEW:
            (provider.trial.folder / f"device-{number}.pem").write_text(ca.sign("device") + ca.key_pem)
        return {
            "hosts": {host_of(number): {"certificate": ca.sign(host_of(number)), "key": ca.key_pem}},
            "authorities": {"devices": {"certificate": ca.sign(ca.name), "proof": proof, **RULES}},
            "sinks": {"live": {"kind": "topic"}},
        }

    # The plan would slow down the logins.
    provider.apply(numbers, 1, lambda _: {"quotas": {"TotalConnectPerSecond": 1_000_000}})
    provider.apply(numbers, 8, objects)


def device(file: pathlib.Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(file)
    return context


def log_in(port: int, context: ssl.SSLContext, host: str | None) -> None:
    with (
        socket.create_connection(("127.0.0.1", port), PATIENCE) as plain,
        context.wrap_socket(plain, server_hostname=host) as link,
    ):
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link.sendall(packet(0x10, text("MQTT") + struct.pack(">BBH", 4, 2, KEEP_ALIVE) + text("device")))
        if (answer := link.recv(4)) != b"\x20\2\0\0":
            raise Failure(f"a device with a certificate got {answer.hex()} instead of CONNACK 0")
        link.sendall(b"\xe0\0")
        link.recv(1)


def login_costs(provider: Provider) -> dict[str, float]:
    """The CPU time of a login in microseconds, for each way to find the tenant."""
    trial = provider.trial
    contexts = [device(trial.folder / f"device-{it}.pem") for it in range(FEW)]
    costs, count = {}, trial.size(2000, FEW)
    provider.pause(trial.size(10, 0))
    for way in "host", "issuer":
        before = provider.cpu_seconds()
        for number in (it % FEW for it in range(count)):
            log_in(trial.node(0).tls_port, contexts[number], host_of(number) if way == "host" else None)
        costs[way] = 1e6 * (provider.cpu_seconds() - before) / count
    return costs


def run(trial: testbed.Trial) -> None:
    if not importlib.util.find_spec("cryptography"):
        raise Failure("this row needs the package cryptography: use target/tools/python/bin/python of tests/install")
    certificate, key = scale.certificate_and_key(trial.folder.absolute())
    provider, results = Provider(trial, more=LISTENER.format(certificate=certificate, key=key)), trial.results
    many = max(min(trial.options.tenants[-1], 10_000), FEW + 1)
    add_tenants(provider, range(FEW))
    of_few, (idle, _), heap = login_costs(provider), provider.costs(trial.size(30, 1)), provider.heap_bytes()
    began = time.monotonic()
    add_tenants(provider, range(FEW, many))
    results.note(f"declaring {many:,} tenants with a host, a CA and a sink", time.monotonic() - began, "s")
    for way, cost in login_costs(provider).items():
        results.note(f"CPU time of a login by {way}, {FEW} tenants", of_few[way], "us")
        results.add(f"CPU time of a login by {way}, {many:,} tenants", cost, "us", round(1.2 * of_few[way]))
    results.add("idle CPU time above that with few tenants", provider.costs(trial.size(30, 1))[0] - idle, "%", 0.2)
    results.note("memory of such a tenant", (provider.heap_bytes() - heap) / (many - FEW) / 1024, "KiB")
