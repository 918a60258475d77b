"""The two base classes add the tenant to updates and joins, as django-multitenant does."""
from django.db import models


class TenantForeignKey(models.ForeignKey):
    def get_extra_restriction(self, where_class, alias, related_alias):
        own, other = (model._meta.get_field("tenant") for model in (self.model, self.related_model))
        return own.get_lookup("exact")(own.get_col(related_alias), other.get_col(alias))

    def get_extra_descriptor_filter(self, instance):
        return {"tenant_id": instance.tenant_id}


class Plan(models.Model):
    name = models.CharField(max_length=20, unique=True)


class Tenant(models.Model):
    plan = models.ForeignKey(Plan, models.DO_NOTHING)


class TenantModel(models.Model):
    tenant = models.ForeignKey(Tenant, models.DO_NOTHING)

    class Meta:
        abstract = True

    def _do_update(self, queryset, *args):
        return super()._do_update(queryset.filter(tenant_id=self.tenant_id), *args)


class Order(TenantModel):
    total = models.IntegerField()
    state = models.CharField(max_length=20, default="new", db_index=True)


class Item(TenantModel):
    order = TenantForeignKey(Order, models.DO_NOTHING, db_constraint=False, related_name="items")
    price = models.IntegerField()
