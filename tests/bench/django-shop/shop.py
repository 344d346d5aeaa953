"""The models and views of a small Django shop. Nothing here knows about Accede."""

from django.db import connection, models, transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path

ROWS = 2000
"""The number of customers and of products. Each begins with one row in the tables below it."""
CATEGORIES = 20


class Model(models.Model):
    class Meta:
        abstract = True
        app_label = "shop"


class Customer(Model):
    email = models.CharField(max_length=100, unique=True)


class Address(Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    street = models.CharField(max_length=100)


class Category(Model):
    name = models.CharField(max_length=100)


class Product(Model):
    category = models.ForeignKey(Category, models.PROTECT)
    name = models.CharField(max_length=100)
    price = models.DecimalField(max_digits=8, decimal_places=2)


class Stock(Model):
    product = models.OneToOneField(Product, models.CASCADE)
    count = models.IntegerField()


class Review(Model):
    product = models.ForeignKey(Product, models.CASCADE)
    stars = models.IntegerField()


class Order(Model):
    customer = models.ForeignKey(Customer, models.PROTECT)
    status = models.CharField(max_length=20, default="open")
    placed = models.DateTimeField(auto_now_add=True)


class Line(Model):
    order = models.ForeignKey(Order, models.CASCADE)
    product = models.ForeignKey(Product, models.PROTECT)
    quantity = models.IntegerField(default=1)


class Subscriber(Model):
    """The only table that the product's page does not use."""

    email = models.CharField(max_length=100)


def product_page(request: HttpRequest, customer_id: int, product_id: int) -> HttpResponse:
    """Makes ten indexed reads. A POST then orders the product, with three writes."""
    customer = Customer.objects.get(pk=customer_id)
    product = Product.objects.select_related("category").get(pk=product_id)
    stock = Stock.objects.get(product=product)
    orders = Order.objects.filter(customer=customer)
    last_order = orders.order_by("-pk").first()
    last_lines = Line.objects.filter(order=last_order).select_related("product")
    page = {
        "category": product.category.name,
        "in_stock": stock.count,
        "streets": [address.street for address in Address.objects.filter(customer=customer)],
        "stars": [review.stars for review in Review.objects.filter(product=product)],
        "last_ordered": [line.product.name for line in last_lines],
        "open_orders": orders.filter(status="open").count(),
        "has_been_ordered": Line.objects.filter(product=product).exists(),
        "offer": Product.objects.get(pk=customer_id).name,
    }
    if request.method == "POST":
        with transaction.atomic():
            order = Order.objects.create(customer=customer)
            Line.objects.create(order=order, product=product)
            Stock.objects.filter(pk=stock.pk).update(count=models.F("count") - 1)
    return JsonResponse(page)


def subscribe(request: HttpRequest) -> HttpResponse:
    Subscriber.objects.create(email="reader@example.com")
    return HttpResponse()


urlpatterns = [
    path("customers/<int:customer_id>/products/<int:product_id>", product_page),
    path("subscribers", subscribe),
]


def create_tables() -> None:
    ids = range(1, ROWS + 1)
    rows: dict[type[Model], list[Model]] = {
        Customer: [Customer(email=f"{n}@example.com") for n in ids],
        Address: [Address(customer_id=n, street=f"{n} High Street") for n in ids],
        Category: [Category(name=f"category {n}") for n in range(CATEGORIES)],
        Product: [Product(category_id=n % CATEGORIES + 1, name=f"no. {n}", price=n) for n in ids],
        Stock: [Stock(product_id=n, count=1_000_000) for n in ids],
        Review: [Review(product_id=n, stars=n % 5 + 1) for n in ids],
        Order: [Order(customer_id=n) for n in ids],
        Line: [Line(order_id=n, product_id=n) for n in ids],
        Subscriber: [],
    }
    with connection.schema_editor() as editor:
        for model in rows:
            editor.create_model(model)
    analyze = "ANALYZE TABLE" if connection.vendor == "mysql" else "VACUUM ANALYZE"
    for model, objects in rows.items():
        model._default_manager.bulk_create(objects)
        with connection.cursor() as cursor:
            cursor.execute(f"{analyze} {model._meta.db_table}")
