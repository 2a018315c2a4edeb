// Package auth decides who a caller is (authn), which roles the caller has (authz), and what a project may use
// (tenancy). Packages rpc and resource enforce these decisions.
package auth
