from django.db import migrations, models

from shop.models import TenantForeignKey


def add_plan(apps, editor):
    apps.get_model("shop", "Plan").objects.get_or_create(name="pro")


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [
        migrations.AddField("Order", "state", models.CharField(max_length=10, default="new", db_index=True)),
        migrations.CreateModel(
            "Item",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("tenant", models.ForeignKey("shop.Tenant", models.DO_NOTHING)),
                ("order", TenantForeignKey("shop.Order", models.DO_NOTHING, db_constraint=False, related_name="items")),
                ("price", models.IntegerField()),
            ],
        ),
        migrations.RunSQL(
            """ALTER TABLE shop_item DROP CONSTRAINT shop_item_pkey, ADD PRIMARY KEY (tenant_id, id),
            ADD FOREIGN KEY (tenant_id, order_id) REFERENCES shop_order DEFERRABLE INITIALLY DEFERRED"""
        ),
        migrations.AlterField("Order", "state", models.CharField(max_length=20, default="new", db_index=True)),
        migrations.RunPython(add_plan),
    ]
