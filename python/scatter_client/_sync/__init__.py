"""The synchronous client. Apart from `runtime`, generate.py derives its modules from those of `_async`."""
