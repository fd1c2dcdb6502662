# Where alerts go. The leading coordinator reads the URL.
apiVersion: tidewire/v2
kind: webhook_channel
name: ops
url: {env: SLACK_WEBHOOK_URL}
shape: slack
