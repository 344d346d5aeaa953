from django.db import models


class Stock(models.Model):
    product = models.CharField(max_length=100, unique=True)
    units = models.IntegerField()
    reserved = models.IntegerField(default=0)


class Payment(models.Model):
    key = models.CharField(max_length=100, unique=True)
    state = models.TextField()
