"""Issues tokens with PyJWT. Reads one JSON request per line, and prints one JSON answer for each."""

import json
import sys
from collections.abc import Callable
from typing import Any

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

KINDS: dict[str, tuple[str, Callable[[], Any]]] = {
    "rsa": ("RS256", lambda: rsa.generate_private_key(65537, 2048)),
    "p256": ("ES256", lambda: ec.generate_private_key(ec.SECP256R1())),
    "p384": ("ES384", lambda: ec.generate_private_key(ec.SECP384R1())),
    "ed": ("EdDSA", ed25519.Ed25519PrivateKey.generate),
}
keys: dict[str, tuple[Any, dict[str, Any]]] = {}


def key_of(name: str) -> tuple[Any, dict[str, Any]]:
    """The key named KIND or KIND-ANYTHING, and its public forms."""
    algorithm, generate = KINDS[name.split("-")[0]]
    while name not in keys:
        key = generate()
        jwk = json.loads(jwt.algorithms.get_default_algorithms()[algorithm].to_jwk(key.public_key()))
        # Old versions of PyJWT drop the leading zeros of a coordinate, which RFC 7518 forbids.
        if all(len(jwk[part]) in (43, 64) for part in "xy" if part in jwk):
            pem = key.public_key().public_bytes(
                serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
            )
            keys[name] = key, {"pem": pem.decode(), "jwk": {**jwk, "kid": name}}
    return keys[name]


for line in sys.stdin:
    request = json.loads(line)
    name, algorithm = request["key"], request.get("alg")
    if algorithm is None:
        answer = key_of(name)[1]
    elif algorithm == "none":
        answer = jwt.encode(request["claims"], None, "none")
    elif algorithm.startswith("HS"):
        # Without this, PyJWT refuses a public key as the secret, which a test needs.
        jwt.algorithms.HMACAlgorithm.prepare_key = lambda _, key: key.encode()
        answer = jwt.encode(request["claims"], name, algorithm)
    else:
        answer = jwt.encode(request["claims"], key_of(name)[0], algorithm, {"kid": name})
    print(json.dumps(answer), flush=True)
