"""Edits pages, for which Wagtail has no command."""

import random

from wagtail.models import Page


def edit() -> None:
    home = Page.objects.get(slug="home")
    for number in range(6):
        page = home.add_child(instance=Page(title=f"Page {number}"))
        page.save_revision().publish()

    large = Page.objects.get(slug="page-0")
    large.search_description = random.Random(1).randbytes(600_000).hex()
    large.save_revision().publish()

    # The move updates the row without changing its TOASTed value.
    large.move(Page.objects.get(slug="page-1"), pos="last-child")
    Page.objects.get(slug="page-2").delete()
