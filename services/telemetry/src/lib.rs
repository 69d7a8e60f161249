//! OpenTelemetry: the export of spans and the decoding of client metrics.
