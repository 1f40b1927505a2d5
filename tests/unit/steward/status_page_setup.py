"""The setup that `test_status_page.py` shares with other tests."""

SECTION = '\n[status_page]\nbucket = "status"\nendpoint = "s3.example"\n'
