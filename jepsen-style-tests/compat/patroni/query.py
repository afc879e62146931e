"""Sends an HTTP request and exits with 0 if the status is 200. `leads`: prints whether the Holdfast node is leader."""
import json
import sys
import urllib.request

url = sys.argv[1]
try:
    if sys.argv[2:] == ["leads"]:
        with urllib.request.urlopen(urllib.request.Request(url, data=b"{}", method="POST"), timeout=2) as answer:
            status = json.load(answer)
        print("yes" if status.get("leader") == status["header"]["member_id"] else "no")
    else:
        with urllib.request.urlopen(url, timeout=2) as answer:
            sys.exit(0 if answer.status == 200 else 1)
except OSError:
    sys.exit(1)
