"""One developer's checkout of a Django project with the app `shop`, in the working directory.

Each argument is a management command, `grant CODENAME`, or `show`, which prints the permissions of the group `staff`.
"""
import os
import sys
from urllib.parse import parse_qsl, unquote, urlsplit

import django
from django.conf import settings
from django.core.management import call_command

url = urlsplit(os.environ["DATABASE_URL"])
database = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": url.path[1:],
    "USER": url.username,
    "PASSWORD": unquote(url.password or ""),
    "HOST": url.hostname,
    "PORT": url.port,
    "OPTIONS": dict(parse_qsl(url.query)),
}
sys.path.insert(0, os.getcwd())
settings.configure(
    DATABASES={"default": database},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "shop"],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    USE_TZ=True,
)
django.setup()

from django.contrib.auth.models import Group, Permission

for command in sys.argv[1:]:
    name, *arguments = command.split()
    if name == "grant":
        Group.objects.get_or_create(name="staff")[0].permissions.add(Permission.objects.get(codename=arguments[0]))
    elif name == "show":
        granted = Group.objects.get(name="staff").permissions.all()
        print(*sorted(f"{each.content_type.model}.{each.codename}" for each in granted), end="")
    else:
        call_command(name, *arguments, verbosity=0)
