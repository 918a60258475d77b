"""Each argument is a management command, `seed` or `use`."""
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
settings.configure(
    DATABASES={"default": database},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "shop"],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    USE_TZ=True,
)
django.setup()

from django.contrib.auth.models import User
from django.db import IntegrityError, NotSupportedError, connection, transaction
from django.db.models import Count, Exists, F, OuterRef, Sum

from shop.models import Item, Order, Plan, Tenant

TENANTS = range(1, 9)
# The ID alone is not the primary key, so it does not determine the other columns.
connection.features.allows_group_by_selected_pks = False


def seed():
    with connection.cursor() as cursor:
        for tenant in TENANTS:
            cursor.execute("INSERT INTO shop_tenant VALUES (%s, 1)", [tenant])
            cursor.execute("INSERT INTO shop_order (tenant_id, total) VALUES (%s, 10)", [tenant])


def equal(actual, expected):
    assert actual == expected, f"{actual} != {expected}"


def fails(error, work):
    try:
        with transaction.atomic():
            work()
    except error:
        return
    raise AssertionError(f"expected {error}")


def use_tenant(key):
    orders, items = (model.objects.filter(tenant_id=key) for model in (Order, Item))
    with transaction.atomic():
        tenant = Tenant.objects.select_for_update().get(pk=key)
        tenant.plan = Plan.objects.get(name="pro")
        tenant.save()
        order = Order.objects.create(tenant=tenant, total=0)
        Item.objects.bulk_create([Item(tenant=tenant, order=order, price=price) for price in (1, 2, 3)])
        fails(IntegrityError, lambda: Order.objects.create(tenant=tenant, id=order.id, total=0))
        order.total = items.aggregate(sum=Sum("price"))["sum"]
        order.save()
    fails(IntegrityError, lambda: Item.objects.create(tenant=tenant, order_id=0, price=0))
    item = items.select_related("order__tenant__plan").get(price=1)
    equal((item.order.total, item.order.tenant.plan.name), (6, "pro"))
    equal(items.first().order.state, "new")
    equal(list(orders.annotate(n=Count("items")).order_by("total").values_list("total", "n")), [(6, 3), (10, 0)])
    equal(orders.filter(Exists(items.filter(order=OuterRef("pk")))).count(), 1)
    equal(orders.annotate(n=Count("items")).filter(n=0).count(), 1)
    equal(len(list(items.iterator(chunk_size=2))), 3)
    equal(len(Tenant.objects.prefetch_related("order_set").get(pk=key).order_set.all()), 2)
    equal(orders.update_or_create(total=6, defaults={"state": "paid"})[1], False)
    equal(items.update(price=F("price") + 1), 3)
    equal(items.filter(price=2).delete()[0], 1)


def use():
    User.objects.create(username="ann")
    for key in TENANTS:
        use_tenant(key)
    fails(NotSupportedError, Order.objects.count)
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SET LOCAL strata.scatter = on")
        report = Order.objects.values_list("state").annotate(Sum("total")).order_by("state")
        equal(list(report), [("new", 10 * len(TENANTS)), ("paid", 6 * len(TENANTS))])
        equal(Item.objects.count(), 2 * len(TENANTS))


for command in sys.argv[1:]:
    if command in ("seed", "use"):
        globals()[command]()
    else:
        call_command(*command.split(), verbosity=0)
