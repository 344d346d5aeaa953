"""The tables that the order service writes. The demo creates them."""

from django.db import models


class Order(models.Model):
    id = models.BigAutoField(primary_key=True)
    reference = models.TextField(unique=True)
    user_id = models.BigIntegerField()
    paid = models.BigIntegerField()

    class Meta:
        db_table = "orders"


class OrderItem(models.Model):
    pk = models.CompositePrimaryKey("order", "position")
    order = models.ForeignKey(Order, models.PROTECT)
    position = models.BigIntegerField()
    product = models.BigIntegerField()
    count = models.BigIntegerField()

    class Meta:
        db_table = "order_items"


class Cart(models.Model):
    user_id = models.BigIntegerField(primary_key=True)

    class Meta:
        db_table = "carts"
