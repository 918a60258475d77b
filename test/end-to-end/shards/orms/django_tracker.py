"""The task tracker on Django. tracker.ts describes its commands."""
import json
import os
import sys
from datetime import date
from urllib.parse import parse_qsl, unquote, urlsplit

import django
from django.apps import AppConfig, apps
from django.conf import settings


class Tracker(AppConfig):
    name = "__main__"
    label = "django"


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
    INSTALLED_APPS=["__main__.Tracker"],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    USE_TZ=True,
)
django.setup()

from django.core.paginator import Paginator
from django.db import IntegrityError, connection, migrations, models, transaction
from django.db.migrations.autodetector import MigrationAutodetector
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.graph import MigrationGraph
from django.db.migrations.questioner import MigrationQuestioner
from django.db.migrations.state import ProjectState
from django.db.migrations.writer import MigrationWriter
from django.db.models import Avg, Count, Exists, F, Max, OuterRef, Q, Subquery, Sum, Window
from django.db.models.functions import Now, Rank, TruncMonth


class Plan(models.Model):
    name = models.CharField(max_length=50, unique=True)


class Tenant(models.Model):
    name = models.CharField(max_length=50)
    plan = models.ForeignKey(Plan, models.PROTECT)


class Member(models.Model):
    tenant = models.ForeignKey(Tenant, models.CASCADE, related_name="members")
    email = models.EmailField()
    name = models.CharField(max_length=50)

    class Meta:
        unique_together = [("tenant", "email")]


class Project(models.Model):
    tenant = models.ForeignKey(Tenant, models.CASCADE, related_name="projects")
    name = models.CharField(max_length=50)
    budget = models.DecimalField(max_digits=10, decimal_places=2, default=0)
    updated_at = models.DateTimeField(auto_now=True)


class Label(models.Model):
    tenant = models.ForeignKey(Tenant, models.CASCADE, related_name="labels")
    name = models.CharField(max_length=50)


class Task(models.Model):
    tenant = models.ForeignKey(Tenant, models.CASCADE, related_name="tasks")
    project = models.ForeignKey(Project, models.CASCADE, related_name="tasks")
    assignee = models.ForeignKey(Member, models.SET_NULL, null=True, related_name="tasks")
    labels = models.ManyToManyField(Label, through="Tagging")
    title = models.CharField(max_length=50)
    state = models.CharField(max_length=10, default="open")
    points = models.IntegerField(default=1)
    due_on = models.DateField(null=True)
    details = models.JSONField(default=dict)


class Tagging(models.Model):
    tenant = models.ForeignKey(Tenant, models.CASCADE)
    task = models.ForeignKey(Task, models.CASCADE)
    label = models.ForeignKey(Label, models.CASCADE)


OPERATIONS = {}
tasks, projects, members = Task.objects, Project.objects, Member.objects


def operation(work):
    OPERATIONS[work.__name__.replace("_", " ")] = work


def column(rows, name):
    return [getattr(row, name) for row in rows]


def page(rows, number):
    found = Paginator(rows, 5).page(number)
    return found.paginator.num_pages, column(found, "title")


OPERATIONS.update({
    "get by ID": lambda: tasks.get(pk=17).title,
    "get within a tenant": lambda: Tenant.objects.get(pk=2).tasks.get(pk=17).title,
    "get by email": lambda: members.get(email__iexact="M7@example.com").name,
    "first and last": lambda: (tasks.filter(tenant=3).first().title, tasks.last().title),
    "in_bulk": lambda: sorted(column(tasks.in_bulk([1, 20, 40, 90]).values(), "title")),
    "filter with Q": lambda: column(
        tasks.filter(Q(points__gt=5) | Q(title__icontains="K 3"), tenant=3).order_by("title"), "title"),
    "filter by JSON": lambda: column(tasks.filter(tenant=4, details__size="large").order_by("id"), "title"),
    "exists": lambda: (tasks.filter(tenant=5, state="done").exists(), members.filter(name="none").exists()),
    "iterator": lambda: column(tasks.filter(tenant=6).order_by("id").iterator(chunk_size=5), "title"),
    "iterator over all tenants": lambda: column(tasks.order_by("id").iterator(chunk_size=50), "title"),
    "follow a foreign key": lambda: tasks.get(tenant=2, pk=14).project.tenant.plan.name,
    "follow a reverse relation": lambda: column(projects.get(tenant=2, pk=5).tasks.order_by("id"), "title"),
    "follow a many-to-many relation": lambda: column(tasks.get(tenant=2, pk=18).labels.order_by("name"), "name"),
    "select_related": lambda: [
        (task.project.name, task.assignee and task.assignee.name)
        for task in tasks.filter(tenant=3).select_related("project", "assignee").order_by("id")],
    "select_related to the plan": lambda: projects.select_related("tenant__plan").get(pk=8).tenant.plan.name,
    "prefetch_related": lambda: [
        sorted((task.title, sorted(column(task.labels.all(), "name"))) for task in project.tasks.all())
        for project in projects.filter(tenant=4).prefetch_related("tasks__labels").order_by("id")],
    "prefetch_related for all tenants": lambda: [
        sorted(column(tenant.members.all(), "name"))
        for tenant in Tenant.objects.prefetch_related("members").order_by("name")],
    "filter across a relation": lambda: column(
        projects.filter(tenant=5, tasks__state="done").distinct().order_by("name"), "name"),
    "exclude across a relation": lambda: column(
        members.filter(tenant=5).exclude(tasks__points=7).order_by("id"), "name"),
    "Exists": lambda: projects.filter(Exists(tasks.filter(project=OuterRef("pk"), points=7)), tenant=6).count(),
    "Subquery": lambda: column(projects.filter(tenant=6).order_by("id").annotate(
        latest=Subquery(tasks.filter(project=OuterRef("pk")).order_by("-due_on").values("title")[:1])), "latest"),
    "Paginator": lambda: page(tasks.filter(tenant=7).order_by("due_on", "id"), 2),
    "Paginator over all tenants": lambda: page(tasks.select_related("tenant").order_by("-points", "id"), 3),
    "keyset pagination": lambda: column(tasks.filter(tenant=7, pk__gt=75).order_by("pk")[:5], "title"),
    "count": lambda: tasks.filter(tenant=1).count(),
    "count all tenants": lambda: (Tenant.objects.count(), tasks.count()),
    "count distinct": lambda: tasks.values("state").distinct().count(),
    "aggregate": lambda: tasks.aggregate(Sum("points"), Avg("points"), Max("due_on"), Count("assignee", distinct=True)),
    "annotate with a count": lambda: column(projects.filter(tenant=2).annotate(n=Count("tasks")).order_by("id"), "n"),
    "annotate all tenants": lambda: column(
        Tenant.objects.annotate(n=Count("tasks", filter=Q(tasks__state="done"))).order_by("-n", "name")[:3], "name"),
    "group by month": lambda: list(
        tasks.values(month=TruncMonth("due_on")).annotate(Sum("points")).order_by("month")),
    "window function": lambda: column(tasks.filter(tenant=3).order_by("id").annotate(
        rank=Window(Rank(), partition_by=[F("project")], order_by=F("points").desc())), "rank"),
})


@operation
def create_a_tenant():
    return Tenant.objects.create(name="new", plan=Plan.objects.get(name="free")).name


@operation
def sign_up_in_a_transaction():
    with transaction.atomic():
        tenant = Tenant.objects.create(name="signed up", plan_id=1)
        owner = tenant.members.create(email="owner@example.com", name="owner")
        tenant.projects.create(name="welcome").tasks.create(tenant=tenant, title="start", assignee=owner)
    return tenant.tasks.get().assignee.name


@operation
def create():
    task = tasks.create(tenant_id=1, project_id=1, title="created")
    return tasks.get(tenant=1, pk=task.pk).title


@operation
def save_by_id():
    project = projects.get(tenant=2, pk=4)
    project.budget += 5
    project.save()
    project.refresh_from_db()
    return project.budget


@operation
def save_some_fields():
    task = tasks.get(tenant=3, pk=26)
    task.points = F("points") + 1
    task.save(update_fields=["points"])


@operation
def change_the_plan():
    with transaction.atomic():
        tenant = Tenant.objects.select_for_update().get(pk=4)
        tenant.plan = Plan.objects.get(name="pro")
        tenant.save()


@operation
def select_for_update_by_id():
    with transaction.atomic():
        task = tasks.select_for_update().get(pk=50)
        task.state = "locked"
        task.save()


@operation
def get_or_create():
    return [members.get_or_create(tenant_id=5, email="new@example.com")[1] for _ in range(2)]


@operation
def update_or_create():
    return members.update_or_create(tenant_id=5, email="m13@example.com", defaults={"name": "renamed"})[1]


@operation
def violate_a_unique_constraint():
    with transaction.atomic():
        try:
            with transaction.atomic():
                members.create(tenant_id=6, email="m16@example.com")
        except IntegrityError:
            return members.filter(tenant=6).count()


@operation
def set_a_many_to_many_relation():
    task = tasks.get(tenant=6, pk=63)
    task.labels.set([12], through_defaults={"tenant_id": 6})


OPERATIONS.update({
    "create a plan": lambda: Plan.objects.create(name="team").name,
    "bulk_create": lambda: column(
        tasks.bulk_create([Task(tenant_id=7, project_id=19, title=f"bulk {n}") for n in range(5)]), "title"),
    "bulk_create for several tenants": lambda: [
        Label.objects.get(tenant=label.tenant_id, pk=label.pk).name
        for label in Label.objects.bulk_create([Label(tenant_id=n % 8 + 1, name=f"bulk {n}") for n in range(12)])],
    "bulk_create that ignores conflicts": lambda: len(members.bulk_create(
        [Member(tenant_id=n, email="m1@example.com") for n in (1, 2, 3)], ignore_conflicts=True)),
    "bulk_update": lambda: tasks.bulk_update([Task(pk=n, points=n) for n in (2, 30, 55, 80)], ["points"]),
    "update": lambda: tasks.filter(tenant=1, state="open").update(points=F("points") * 2),
    "update across a relation": lambda: tasks.filter(tenant=2, project__name="project 6").update(state="held"),
    "update all tenants": lambda: tasks.filter(due_on__lt=date(2020, 1, 20), state="open").update(state="late"),
    "update with Now": lambda: projects.filter(updated_at__lt=Now(), budget__gt=200).update(updated_at=Now()),
    "delete by ID": lambda: tasks.get(tenant=3, pk=30).delete(),
    "delete with a cascade": lambda: projects.get(tenant=4, pk=11).delete(),
    "delete with SET_NULL": lambda: members.get(tenant=5, pk=14).delete(),
    "delete in all tenants": lambda: Tagging.objects.filter(task__state="done").delete(),
    "delete a tenant": lambda: Tenant.objects.get(pk=8).delete(),
})

executor = MigrationExecutor(connection)
state = ProjectState.from_apps(apps)


def migrate(name, steps, is_undone=False):
    global state
    migration = migrations.Migration(name, "django")
    migration.operations = steps
    after = executor.apply_migration(state.clone(), migration)
    if is_undone:
        executor.unapply_migration(state.clone(), migration)
    else:
        state = after


def fill_codes(apps, editor):
    apps.get_model("django", "Project").objects.update(code=F("name"))


def foreign_key(name):
    return name, models.ForeignKey(f"django.{name}", models.CASCADE)


MIGRATIONS = {
    "add a NOT NULL column": [migrations.AddField("Task", "priority", models.IntegerField(default=3))],
    "add a timestamp": [migrations.AddField("Member", "joined_at", models.DateTimeField(auto_now_add=True))],
    "backfill a column": [
        migrations.AddField("Project", "code", models.CharField(max_length=50, null=True)),
        migrations.RunPython(fill_codes),
        migrations.AlterField("Project", "code", models.CharField(max_length=50)),
    ],
    "set NOT NULL with a default": [
        migrations.AlterField("Task", "due_on", models.DateField(default=date(2021, 1, 1)))],
    "create a table": [migrations.CreateModel("Comment", [
        ("id", models.BigAutoField(primary_key=True)), foreign_key("tenant"), foreign_key("task"),
        ("body", models.TextField())])],
    "add a foreign key": [
        migrations.AddField("Project", "owner", models.ForeignKey("django.Member", models.SET_NULL, null=True))],
    "add an index": [migrations.AddIndex("Task", models.Index(fields=["tenant", "state"], name="django_by_state"))],
    "rename and widen a column": [
        migrations.RenameField("Label", "name", "text"), migrations.AlterField("Label", "text", models.TextField())],
}
for name, steps in MIGRATIONS.items():
    OPERATIONS[f"migration: {name}"] = lambda name=name, steps=steps: migrate(name, steps)
OPERATIONS["migration: roll back"] = lambda: migrate(
    "undone", [migrations.AddField("Tenant", "trial", models.BooleanField(default=False))], is_undone=True)


def outcome(work):
    try:
        return {"value": work()}
    except Exception as error:
        # A failed migration can leave its transaction open.
        connection.close()
        connection.connect()
        return {"error": f"{type(error).__name__}: {error}"}


if sys.argv[1] == "create":
    detector = MigrationAutodetector(ProjectState(), state, MigrationQuestioner(specified_apps={"django"}))
    module = {}
    exec(MigrationWriter(detector.changes(MigrationGraph())["django"][0]).as_string(), module)
    executor.apply_migration(ProjectState(), module["Migration"]("initial", "django"))
else:
    outcomes = {name: outcome(work) for name, work in OPERATIONS.items()}
    print(json.dumps(outcomes, default=str))
