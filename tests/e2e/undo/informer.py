#!/usr/bin/env python3
"""An informer with the worst luck: its watch breaks after every event, and resumes from that
event's resource version. It misses an object if the object shares a revision with another one.

    informer.py ADDRESS:PORT PKI_DIRECTORY OUTPUT_DIRECTORY PATH...

For each PATH, such as /api/v1/secrets, a file in OUTPUT_DIRECTORY lists the cached objects.
"""

import http.client
import json
import os
import ssl
import sys
import threading
import time

address, pki, output, *paths = sys.argv[1:]
context = ssl.create_default_context(cafile=f"{pki}/ca.crt")
context.check_hostname = False
context.load_cert_chain(f"{pki}/super-admin.crt", f"{pki}/super-admin.key")


def first_line(url):
    connection = http.client.HTTPSConnection(address, context=context)
    try:
        connection.request("GET", url)
        return json.loads(connection.getresponse().readline())
    finally:
        connection.close()


def inform(path):
    file, cache, version = f"{output}/{os.path.basename(path)}", {}, None
    name = lambda item: (item["metadata"].get("namespace"), item["metadata"]["name"])
    while True:
        try:
            if version is None:
                listed = first_line(path)
                cache = {name(item): item for item in listed["items"]}
                version = listed["metadata"]["resourceVersion"]
            else:
                event = first_line(f"{path}?watch=1&resourceVersion={version}")
                item = event["object"]
                if event["type"] == "ERROR":
                    print(f"{path} must be listed again: {item}", flush=True)
                    version = None
                    continue
                cache[name(item)], version = item, item["metadata"]["resourceVersion"]
                if event["type"] == "DELETED":
                    del cache[name(item)]
        except (OSError, ValueError, KeyError) as error:
            print(f"{path}: {error!r}", flush=True)
            time.sleep(1)
            continue

        with open(f"{file}.new", "w") as lines:
            for item in cache.values():
                print(item["metadata"]["uid"], item["metadata"]["resourceVersion"], file=lines)
        os.replace(f"{file}.new", file)


for path in paths:
    threading.Thread(target=inform, args=(path,)).start()
