from django.db import migrations, models


def add_row(apps, schema_editor):
    apps.get_model("shop", "Stock").objects.create(product="from a migration", units=1)


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel(
            "Stock",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("product", models.CharField(max_length=100, unique=True)),
                ("units", models.IntegerField()),
            ],
        ),
        migrations.RunPython(add_row),
    )
