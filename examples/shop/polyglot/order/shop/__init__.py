"""The front and the order service: one Django project, which the demo runs twice."""
