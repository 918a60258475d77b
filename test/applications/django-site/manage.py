"""A Django site with the contributed applications and a club's members. The argument is `seed` or `serve`."""
import os
import sys
from urllib.parse import parse_qsl, unquote, urlsplit
from wsgiref.simple_server import WSGIRequestHandler, make_server

import django
from django.conf import settings
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application

sys.dont_write_bytecode = True
url = urlsplit(os.environ["DATABASE_URL"])
database = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": url.path[1:],
    "USER": url.username,
    "PASSWORD": unquote(url.password or ""),
    "HOST": url.hostname,
    "PORT": url.port,
    "OPTIONS": dict(parse_qsl(url.query)),
    "CONN_MAX_AGE": None,
}
contributed = ["admin", "auth", "contenttypes", "sessions", "messages", "sites", "flatpages"]
templates = {
    "context_processors": [
        "django.template.context_processors.request",
        "django.contrib.auth.context_processors.auth",
        "django.contrib.messages.context_processors.messages",
    ],
    "loaders": [
        ("django.template.loaders.locmem.Loader", {"flatpages/default.html": "{{ flatpage.content }}"}),
        "django.template.loaders.app_directories.Loader",
    ],
}
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": database},
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    INSTALLED_APPS=[f"django.contrib.{name}" for name in contributed] + ["club"],
    LOGGING={
        "version": 1,
        "handlers": {"stderr": {"class": "logging.StreamHandler", "level": "ERROR"}},
        "root": {"handlers": ["stderr"]},
    },
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
        "django.contrib.flatpages.middleware.FlatpageFallbackMiddleware",
    ],
    ROOT_URLCONF="club.urls",
    SECRET_KEY=os.urandom(32).hex(),
    SITE_ID=1,
    STATIC_URL="/static/",
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": templates}],
    USE_TZ=True,
)
django.setup()

from django.contrib.auth.models import Group, Permission, User
from django.contrib.flatpages.models import FlatPage

from club.models import Plan

if sys.argv[1] == "seed":
    call_command("migrate", verbosity=0)
    call_command("migrate", run_syncdb=True, verbosity=0)
    Plan.objects.bulk_create([Plan(code="basic", title="Basic", fee=10), Plan(code="family", title="Family", fee=25)])
    Group.objects.create(name="Office").permissions.set(Permission.objects.filter(content_type__app_label="club"))
    FlatPage.objects.create(url="/about/", title="About", content="A club").sites.add(1)
    User.objects.create_superuser("admin", "admin@example.com", "admin")
else:
    WSGIRequestHandler.log_message = lambda *_: None
    server = make_server("127.0.0.1", 0, get_wsgi_application())
    print(server.server_port, flush=True)
    server.serve_forever()
