"""The order service. Apart from the retry it is plain Django; settings.py connects it to Accede."""

from http import HTTPStatus

import accede
from django.db import Error, transaction
from psycopg.errors import UniqueViolation
from pymysql.constants.ER import DUP_ENTRY

from shop.models import Cart, Order, OrderItem
from shop.web import OrderRequest, RefusalError, routes


@transaction.atomic
def save(request: OrderRequest) -> int:
    """A cascade empties the cart, and on PostgreSQL a trigger awards points. Both can be undone."""
    order = Order.objects.create(
        reference=request["reference"], user_id=request["user"], paid=request["paid"]
    )
    OrderItem.objects.bulk_create(
        OrderItem(order=order, position=position, **item)
        for position, item in enumerate(request["items"], 1)
    )
    Cart.objects.filter(user_id=request["user"]).delete()
    return order.id


def create(request: OrderRequest) -> int:
    """Repeats the local transaction after SQLSTATE 40001, and returns the order's id."""
    try:
        return accede.retry(lambda: save(request))
    except Error as error:
        if isinstance(error.__cause__, UniqueViolation) or DUP_ENTRY in error.args:
            text = f"order {request['reference']} already exists"
            raise RefusalError(HTTPStatus.CONFLICT, text) from error
        raise RefusalError(HTTPStatus.SERVICE_UNAVAILABLE, str(error)) from error


urlpatterns = routes("", create)
