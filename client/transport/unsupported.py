"""The options of redis-py that the clients reject, and what to use instead."""

from typing import Final

_ROWS: Final = (
    ("url", "Use from_url()."),
    ("cluster_error_retry_attempts", "Use retry=Retry(backoff, retries)."),
    (
        "retry_on_timeout retry_on_error",
        "Timeouts and connection errors are retried by default where that is safe. Use retry or retry_writes.",
    ),
    (
        "require_full_coverage",
        "Remove it: only the commands for an unserved slot fail. See the nodes' cluster-require-full-coverage.",
    ),
    ("reinitialize_steps topology_refresh_min_interval", "Use refresh_interval_ms."),
    ("dynamic_startup_nodes", "Remove it: the client asks both startup_nodes and the nodes that it has discovered."),
    (
        "connection_pool connection_pool_class connection_class queue_class single_connection_client "
        "auto_close_connection_pool",
        "The client has its own pool for each node. Use max_connections and pool_wait_ms.",
    ),
    ("timeout", "Use pool_wait_ms to limit the wait for a free connection, or socket_timeout for a reply."),
    ("unix_socket_path path socket_type", "The client uses TCP only. Use host and port."),
    ("socket_read_size parser_class command_packer", "Remove it: the client has its own buffers and uses hiredis."),
    ("lib_name lib_version driver_info", "Use client_name to identify the connections."),
    ("redis_connect_func", "Use credential_provider, client_name and db to set up connections."),
    ("legacy_responses", "Results have redis-py's default format. Use protocol or set_response_callback()."),
    ("cache cache_factory", "Use cache_config."),
    ("event_dispatcher", "Use tracer_provider to observe commands."),
    ("policy_resolver metadata_resolver", "Use a command's target_nodes argument to override its routing."),
    (
        "maint_notifications_config oss_cluster_maint_notifications_handler",
        "Remove it: the client follows failovers and slot migrations through redirects.",
    ),
    (
        "ssl_validate_ocsp ssl_validate_ocsp_stapled ssl_ocsp_context ssl_ocsp_expected_cert "
        "ssl_include_verify_flags ssl_exclude_verify_flags",
        "Certificates are verified with ssl_cert_reqs, ssl_check_hostname and the ssl_ca_* options only.",
    ),
)

REMEDIES: Final = {name: remedy for names, remedy in _ROWS for name in names.split()}


def explain_rejection(name: str) -> str:
    """Return the error message for a name that is not a client option."""
    if name in REMEDIES:
        return f"redis-py's option {name!r} is not supported. {REMEDIES[name]}"
    return f"unknown option {name!r}: see ClientOptions for the available options"
