// Package httplimit holds the limits that every HTTP client of the daemon applies.
package httplimit

// ResponseHeaderBytes limits the header of a response. Go's default of 10 MB takes about 77 MiB once it is parsed, and
// tenants choose some of the servers that the daemon calls.
const ResponseHeaderBytes = 64 << 10
