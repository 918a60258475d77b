from django.contrib.auth.models import User
from django.db import models


class Plan(models.Model):
    code = models.SlugField(unique=True)
    title = models.CharField(max_length=50)
    fee = models.DecimalField(max_digits=6, decimal_places=2)


class Member(models.Model):
    user = models.OneToOneField(User, models.CASCADE)
    plan = models.ForeignKey(Plan, models.PROTECT)
    status = models.CharField(max_length=10, choices=[(each, each) for each in ("active", "paused", "left")])
    phone = models.CharField(max_length=20)
    born = models.DateField()
    salary = models.PositiveIntegerField()
    tax_number = models.BigIntegerField()
    latitude = models.FloatField()
    diagnosis = models.CharField(max_length=30)
    notes = models.TextField()
    profile = models.JSONField()
    preferences = models.TextField(help_text="A JSON document")
    created_at = models.DateTimeField(auto_now_add=True)

    def __str__(self):
        return f"{self.user.get_full_name()} ({self.phone})"
