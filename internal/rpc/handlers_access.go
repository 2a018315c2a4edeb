package rpc

import (
	"context"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/authn"
	"github.com/argon-cluster/argon/internal/control/ops/accessops"
	"github.com/argon-cluster/argon/internal/control/ops/authops"
)

// This file maps the RPCs of AccessService and AuthService to their operations.

// accessHandler implements argonv1connect.AccessServiceHandler.
type accessHandler struct{ api *API }

func (a *API) access() (accessops.Access, error) {
	p, err := a.parts()
	return accessops.Access{Parts: p, Hasher: a.hasher}, err
}

func (h accessHandler) CreateProject(ctx context.Context, req *connect.Request[argonv1.CreateProjectRequest]) (*connect.Response[argonv1.CreateProjectResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.CreateProject)
}

func (h accessHandler) ListProjects(ctx context.Context, req *connect.Request[argonv1.ListProjectsRequest]) (*connect.Response[argonv1.ListProjectsResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.ListProjects)
}

func (h accessHandler) GetProject(ctx context.Context, req *connect.Request[argonv1.GetProjectRequest]) (*connect.Response[argonv1.GetProjectResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.GetProject)
}

func (h accessHandler) SetProject(ctx context.Context, req *connect.Request[argonv1.SetProjectRequest]) (*connect.Response[argonv1.SetProjectResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.SetProject)
}

func (h accessHandler) RemoveProject(ctx context.Context, req *connect.Request[argonv1.RemoveProjectRequest]) (*connect.Response[argonv1.RemoveProjectResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.RemoveProject)
}

func (h accessHandler) CreateUser(ctx context.Context, req *connect.Request[argonv1.CreateUserRequest]) (*connect.Response[argonv1.CreateUserResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.CreateUser)
}

func (h accessHandler) ListUsers(ctx context.Context, req *connect.Request[argonv1.ListUsersRequest]) (*connect.Response[argonv1.ListUsersResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.ListUsers)
}

func (h accessHandler) GetUser(ctx context.Context, req *connect.Request[argonv1.GetUserRequest]) (*connect.Response[argonv1.GetUserResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.GetUser)
}

func (h accessHandler) SetUser(ctx context.Context, req *connect.Request[argonv1.SetUserRequest]) (*connect.Response[argonv1.SetUserResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.SetUser)
}

func (h accessHandler) RemoveUser(ctx context.Context, req *connect.Request[argonv1.RemoveUserRequest]) (*connect.Response[argonv1.RemoveUserResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.RemoveUser)
}

func (h accessHandler) CreateGroup(ctx context.Context, req *connect.Request[argonv1.CreateGroupRequest]) (*connect.Response[argonv1.CreateGroupResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.CreateGroup)
}

func (h accessHandler) ListGroups(ctx context.Context, req *connect.Request[argonv1.ListGroupsRequest]) (*connect.Response[argonv1.ListGroupsResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.ListGroups)
}

func (h accessHandler) GetGroup(ctx context.Context, req *connect.Request[argonv1.GetGroupRequest]) (*connect.Response[argonv1.GetGroupResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.GetGroup)
}

func (h accessHandler) SetGroup(ctx context.Context, req *connect.Request[argonv1.SetGroupRequest]) (*connect.Response[argonv1.SetGroupResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.SetGroup)
}

func (h accessHandler) RemoveGroup(ctx context.Context, req *connect.Request[argonv1.RemoveGroupRequest]) (*connect.Response[argonv1.RemoveGroupResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.RemoveGroup)
}

func (h accessHandler) GrantRole(ctx context.Context, req *connect.Request[argonv1.GrantRoleRequest]) (*connect.Response[argonv1.GrantRoleResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.GrantRole)
}

func (h accessHandler) RevokeRole(ctx context.Context, req *connect.Request[argonv1.RevokeRoleRequest]) (*connect.Response[argonv1.RevokeRoleResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.RevokeRole)
}

func (h accessHandler) ListRoles(ctx context.Context, req *connect.Request[argonv1.ListRolesRequest]) (*connect.Response[argonv1.ListRolesResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.ListRoles)
}

func (h accessHandler) SetIdentityProvider(ctx context.Context, req *connect.Request[argonv1.SetIdentityProviderRequest]) (*connect.Response[argonv1.SetIdentityProviderResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.SetIdentityProvider)
}

func (h accessHandler) GetIdentityProvider(ctx context.Context, req *connect.Request[argonv1.GetIdentityProviderRequest]) (*connect.Response[argonv1.GetIdentityProviderResponse], error) {
	return unary(ctx, req, h.api.access, accessops.Access.GetIdentityProvider)
}

// authHandler implements argonv1connect.AuthServiceHandler.
type authHandler struct{ api *API }

func (a *API) auth() (authops.Auth, error) {
	p, err := a.parts()
	return authops.Auth{Parts: p, Hasher: a.hasher, Limiter: &a.limiter}, err
}

func (h authHandler) GetLoginOptions(ctx context.Context, req *connect.Request[argonv1.GetLoginOptionsRequest]) (*connect.Response[argonv1.GetLoginOptionsResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.GetLoginOptions)
}

func (h authHandler) Login(ctx context.Context, req *connect.Request[argonv1.LoginRequest]) (*connect.Response[argonv1.LoginResponse], error) {
	res, err := unary(ctx, req, h.api.auth, authops.Auth.Login)
	if err == nil && req.Msg.GetBrowser() && res.Msg.GetToken() != "" {
		var half string
		res.Msg.Token, half = authn.SplitToken(res.Msg.GetToken())
		setSessionCookie(res.Header(), half, res.Msg.GetExpires().AsTime())
	}
	return res, err
}

func (h authHandler) BeginOidcLogin(ctx context.Context, req *connect.Request[argonv1.BeginOidcLoginRequest]) (*connect.Response[argonv1.BeginOidcLoginResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.BeginOidcLogin)
}

func (h authHandler) BeginDeviceLogin(ctx context.Context, req *connect.Request[argonv1.BeginDeviceLoginRequest]) (*connect.Response[argonv1.BeginDeviceLoginResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.BeginDeviceLogin)
}

func (h authHandler) Logout(ctx context.Context, req *connect.Request[argonv1.LogoutRequest]) (*connect.Response[argonv1.LogoutResponse], error) {
	res, err := unary(ctx, req, h.api.auth, authops.Auth.Logout)
	if err == nil {
		setSessionCookie(res.Header(), "", time.Unix(0, 0))
	}
	return res, err
}

func (h authHandler) WhoAmI(ctx context.Context, req *connect.Request[argonv1.WhoAmIRequest]) (*connect.Response[argonv1.WhoAmIResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.WhoAmI)
}

func (h authHandler) CreateLoginLink(ctx context.Context, req *connect.Request[argonv1.CreateLoginLinkRequest]) (*connect.Response[argonv1.CreateLoginLinkResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.CreateLoginLink)
}

func (h authHandler) CreateApiToken(ctx context.Context, req *connect.Request[argonv1.CreateApiTokenRequest]) (*connect.Response[argonv1.CreateApiTokenResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.CreateApiToken)
}

func (h authHandler) ListCredentials(ctx context.Context, req *connect.Request[argonv1.ListCredentialsRequest]) (*connect.Response[argonv1.ListCredentialsResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.ListCredentials)
}

func (h authHandler) RemoveCredential(ctx context.Context, req *connect.Request[argonv1.RemoveCredentialRequest]) (*connect.Response[argonv1.RemoveCredentialResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.RemoveCredential)
}

func (h authHandler) SetPassword(ctx context.Context, req *connect.Request[argonv1.SetPasswordRequest]) (*connect.Response[argonv1.SetPasswordResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.SetPassword)
}

func (h authHandler) BeginTotp(ctx context.Context, req *connect.Request[argonv1.BeginTotpRequest]) (*connect.Response[argonv1.BeginTotpResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.BeginTotp)
}

func (h authHandler) SetTotp(ctx context.Context, req *connect.Request[argonv1.SetTotpRequest]) (*connect.Response[argonv1.SetTotpResponse], error) {
	return unary(ctx, req, h.api.auth, authops.Auth.SetTotp)
}
