from django.db import migrations, models


def key():
    return "id", models.BigAutoField(primary_key=True)


class Migration(migrations.Migration):
    operations = [
        migrations.CreateModel("Plan", [key(), ("name", models.CharField(max_length=20, unique=True))]),
        migrations.CreateModel("Tenant", [key(), ("plan", models.ForeignKey("shop.Plan", models.DO_NOTHING))]),
        migrations.CreateModel(
            "Order",
            [key(), ("tenant", models.ForeignKey("shop.Tenant", models.DO_NOTHING)), ("total", models.IntegerField())],
        ),
        migrations.RunSQL("ALTER TABLE shop_order DROP CONSTRAINT shop_order_pkey, ADD PRIMARY KEY (tenant_id, id)"),
        migrations.RunSQL("INSERT INTO shop_plan (name) VALUES ('free')"),
    ]
