import json
from datetime import date

from django.contrib import admin
from django.contrib.auth.decorators import login_required
from django.http import JsonResponse
from django.urls import path

from club.models import Member, Plan

admin.site.register(Plan)
admin.site.register(Member, list_display=["__str__", "status", "born"], list_filter=["status", "plan"])


@login_required
def families(request):
    """Depends on a seeded code, on a status, and on the types of values in documents."""
    members = Member.objects.filter(plan=Plan.objects.get(code="family"), status="active")
    rows = [
        {
            "name": str(member),
            "married": date.fromisoformat(member.profile["married"]).year,
            "income": member.salary + member.profile["partner"]["salary"],
            "pages": 100 // max(1, json.loads(member.preferences)["page_size"]),
        }
        for member in members
    ]
    return JsonResponse({"first": rows[0], "count": len(rows)})


urlpatterns = [path("admin/", admin.site.urls), path("families/", families)]
