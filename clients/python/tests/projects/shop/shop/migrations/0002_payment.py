from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("shop", "0001_initial"),)
    operations = (
        migrations.AddField("Stock", "reserved", models.IntegerField(default=0)),
        migrations.CreateModel(
            "Payment",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("key", models.CharField(max_length=100, unique=True)),
                ("state", models.TextField()),
            ],
        ),
    )
