"""A pytest plugin that gives both servers the same few examples in each property-based test."""

from hypothesis import HealthCheck, settings

settings.register_profile(
    "conformance",
    max_examples=5,
    derandomize=True,
    database=None,
    # These checks are newer than the tests, or depend on the machine's speed.
    suppress_health_check=list(HealthCheck),
)
settings.load_profile("conformance")
