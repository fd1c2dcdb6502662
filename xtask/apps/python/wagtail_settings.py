"""The Django settings of a minimal Wagtail site."""

import os

SECRET_KEY: str = "only for tests"
STATIC_URL: str = "/static/"
ROOT_URLCONF: str = "wagtail.urls"
DATABASES: dict[str, dict[str, str]] = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": os.environ["PGDATABASE"],
    }
}
MIDDLEWARE: list[str] = ["allauth.account.middleware.AccountMiddleware"]
INSTALLED_APPS: list[str] = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.postgres",
    "django.contrib.sessions",
    "allauth",
    "allauth.account",
    "allauth.socialaccount",
    "taggit",
    "wagtail",
    "wagtail.admin",
    "wagtail.contrib.forms",
    "wagtail.contrib.redirects",
    "wagtail.documents",
    "wagtail.embeds",
    "wagtail.images",
    "wagtail.search",
    "wagtail.users",
]
