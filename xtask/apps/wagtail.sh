#!/usr/bin/env bash
# Wagtail on Django: many migrations, text that becomes jsonb, and a row of more than 1 MB.
export DJANGO_SETTINGS_MODULE=wagtail_settings

packages() {
  pip_install . wagtail==8.1.1 django==5.2.20 django-allauth==65.23.4 'psycopg[binary]==3.3.11'
}

restrictions() {
  restrict 'public\.auth_user' email 'id > 1' 'public\.django_session'
}

prepare() {
  django-admin migrate --skip-checks wagtailcore 0066
  sql <<'SQL'
INSERT INTO auth_user (username, password, first_name, last_name, email, is_superuser, is_staff,
                       is_active, date_joined, last_login)
SELECT 'editor' || n, '!', 'Zoë', 'Editor', n || '@example.com', false, true, true, now(), now()
FROM generate_series(1, 5) n;
INSERT INTO wagtailcore_pagerevision (page_id, user_id, submitted_for_moderation, created_at, content_json)
SELECT page.id, editor.id, false, now(), to_jsonb(page) || jsonb_build_object('content_type', content_type_id)
FROM wagtailcore_page page, auth_user editor;
SQL
}

upgrade() {
  django-admin migrate --skip-checks
  django-admin shell --command 'import wagtail_pages; wagtail_pages.edit()'
}
