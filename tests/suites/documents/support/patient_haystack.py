"""A pytest plugin that raises valkey-haystack's request timeout of 500 ms, which a busy machine can exceed."""

from haystack_integrations.document_stores.valkey import ValkeyDocumentStore

ValkeyDocumentStore.__init__.__kwdefaults__["request_timeout"] = 60_000
