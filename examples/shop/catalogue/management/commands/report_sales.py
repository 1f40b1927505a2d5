"""`manage.py report_sales`, which Flightmode runs as a job."""

from django.core.management.base import BaseCommand
from django.db.models import Count, Sum

from catalogue.models import Order, Report


class Command(BaseCommand):
    help = "Save the number of orders and the revenue so far."

    def handle(self, *args: object, **options: object) -> None:
        sales = Order.objects.aggregate(orders=Count("id"), revenue=Sum("product__price", default=0))
        report = Report.objects.create(**sales)
        self.stdout.write(f"orders: {report.orders}, revenue: {report.revenue}")
