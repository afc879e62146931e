openapi: 3.1.0
info:
  title: Holdfast keys over HTTP
  version: "1"
  description: Served by the client port of a member, and by the agent. docs/start/http.md is the guide.
servers:
  - url: http://localhost:2379
security: [{}, { basic: [] }, { bearer: [] }]
paths:
  /kv/{key}:
    parameters:
      - name: key
        in: path
        required: true
        description: The key or the prefix, percent-encoded. Slashes need no encoding. Empty only for GET with `prefix`.
        schema: { type: string }
      - name: If-Match
        in: header
        description: One ETag, or `*` for a key that exists. Not with `prefix` or `watch`.
        schema: { type: string }
      - name: If-None-Match
        in: header
        description: One ETag, or `*` for a key that is missing. Not with `prefix` or `watch`.
        schema: { type: string }
    get:
      operationId: get
      summary: Reads a value, lists a prefix, or follows changes
      parameters:
        - $ref: "#/components/parameters/prefix"
        - name: limit
          in: query
          description: For a listing.
          schema: { type: integer, minimum: 1, maximum: 1000, default: 100 }
        - { name: keys-only, in: query, description: A listing without values., schema: { type: boolean } }
        - { name: after, in: query, description: A listing begins after this key., schema: { type: string } }
        - name: revision
          in: query
          description: A listing shows this revision instead of the newest.
          schema: { $ref: "#/components/schemas/Revision" }
        - { name: watch, in: query, description: Follows the changes., schema: { type: boolean } }
        - name: since
          in: query
          description: A watch begins after this revision instead of now.
          schema: { $ref: "#/components/schemas/Revision" }
        - name: Last-Event-ID
          in: header
          description: Replaces `since`.
          schema: { $ref: "#/components/schemas/Revision" }
      responses:
        "200":
          description: The value; with `prefix`, a page; with `watch`, events.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
          content:
            application/octet-stream: {}
            application/json:
              schema: { $ref: "#/components/schemas/Page" }
            text/event-stream:
              schema:
                type: string
                description: >-
                  The `id` of an event is a revision, and its `data` a JSON array with an Entry for each change. An event
                  of the type `error` ends the stream.
        "304": { description: If-None-Match has the ETag of the key. }
        default: { $ref: "#/components/responses/Error" }
    put:
      operationId: put
      summary: Writes a value
      parameters:
        - name: ttl
          in: query
          description: The key expires after so many seconds, or after a duration such as `5m`.
          schema: { type: string }
        - $ref: "#/components/parameters/idempotencyKey"
      requestBody:
        content:
          "*/*": {}
      responses:
        "204":
          description: Written.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
        default: { $ref: "#/components/responses/Error" }
    post:
      operationId: add
      summary: Adds to a counter
      parameters:
        - { name: add, in: query, required: true, schema: { type: integer, format: int64 } }
        - $ref: "#/components/parameters/idempotencyKey"
      responses:
        "200":
          description: The new value, in decimal.
          headers:
            ETag: { $ref: "#/components/headers/ETag" }
          content:
            application/octet-stream: {}
        default: { $ref: "#/components/responses/Error" }
    delete:
      operationId: delete
      summary: Deletes a key or a prefix
      parameters:
        - $ref: "#/components/parameters/prefix"
        - $ref: "#/components/parameters/idempotencyKey"
      responses:
        "200":
          description: The keys of the prefix are deleted.
          content:
            application/json:
              schema: { type: object, properties: { deleted: { type: integer, format: int64 } } }
        "204": { description: The key is deleted. }
        default: { $ref: "#/components/responses/Error" }
components:
  securitySchemes:
    basic: { type: http, scheme: basic }
    bearer: { type: http, scheme: bearer, description: A token of /v3/auth/authenticate. }
  parameters:
    prefix: { name: prefix, in: query, description: All keys that begin with `key`., schema: { type: boolean } }
    idempotencyKey:
      name: Idempotency-Key
      in: header
      description: Within 15 minutes, a repetition with this key gets the first response, and is not executed.
      schema: { type: string, maxLength: 256 }
  headers:
    ETag: { description: "The revision of the key's last write, in quotes.", schema: { type: string } }
  responses:
    Error:
      description: |
        - 400: the request is invalid, or this cluster is not the primary
        - 401, 403: the login is missing or wrong; the user or the origin lacks the permission
        - 404: the key does not exist
        - 409: the value is no counter, or the sum overflows
        - 410: the revision is compacted
        - 412: a condition or a guard does not hold
        - 413, 429, 507: a limit of size, of load, or of space is reached
        - 421: the host name is not known. This answer and that to an origin are plain text
        - 422: the Idempotency-Key belongs to another request
        - 500, 503, 504: no answer of the cluster. A write may have been executed
      content:
        application/json:
          schema:
            type: object
            properties:
              error: { type: string, description: The cause. }
              code: { type: integer, description: The code of gRPC. }
              detail: { type: string }
  schemas:
    Revision: { type: integer, format: int64, minimum: 1 }
    Entry:
      type: object
      description: What is not UTF-8 is in the field that ends in `_base64`.
      required: [revision]
      properties:
        key: { type: string }
        key_base64: { type: string, contentEncoding: base64 }
        value: { type: string }
        value_base64: { type: string, contentEncoding: base64 }
        revision: { $ref: "#/components/schemas/Revision" }
        deleted: { type: boolean, description: Only in an event. }
    Page:
      type: object
      required: [entries, next, revision]
      properties:
        entries: { type: array, items: { $ref: "#/components/schemas/Entry" } }
        next: { type: [string, "null"], description: The path and query of the next page. }
        revision: { $ref: "#/components/schemas/Revision" }
