"""Without an argument, prints a hash of each scheme as JSON. Given such JSON, prints which hashes accept a password."""
import json
import sys

import passlib.hash
from django.conf import settings
from django.contrib.auth.hashers import check_password, get_hashers, make_password
from werkzeug.security import check_password_hash, generate_password_hash

hashers = ["PBKDF2", "PBKDF2SHA1", "Argon2", "BCryptSHA256", "BCrypt"]
settings.configure(PASSWORD_HASHERS=[f"django.contrib.auth.hashers.{name}PasswordHasher" for name in hashers])
passlib.hash.argon2.get_backend()  # Its variants fail to load the backend.
schemes = {}
for each in get_hashers():
    schemes[f"Django {each.algorithm}"] = (lambda text, each=each: make_password(text, hasher=each), check_password)
handlers = {name: getattr(passlib.hash, name) for name in ("scrypt", "pbkdf2_sha1", "pbkdf2_sha256", "pbkdf2_sha512")}
handlers |= {f"bcrypt {ident}": passlib.hash.bcrypt.using(ident=ident, rounds=5) for ident in ("2a", "2b", "2y")}
handlers |= {f"argon2{kind}": passlib.hash.argon2.using(type=kind) for kind in ("i", "d", "id")}
for name, handler in handlers.items():
    schemes[f"passlib {name}"] = (handler.hash, handler.verify)
for method in ("pbkdf2:sha1", "pbkdf2:sha256", "pbkdf2:sha512"):
    schemes[f"Werkzeug {method}"] = (
        lambda text, method=method: generate_password_hash(text, method),
        lambda text, hashed: check_password_hash(hashed, text),
    )

if len(sys.argv) == 1:
    print(json.dumps({name: make("original") for name, (make, _) in schemes.items()}))
else:
    hashes = json.loads(sys.argv[1])
    print(json.dumps([name for name, (_, check) in schemes.items() if check(sys.argv[2], hashes[name])]))
