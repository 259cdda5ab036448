"""The asyncio client, which is also the source of the synchronous one. Run generate.py after a change."""
