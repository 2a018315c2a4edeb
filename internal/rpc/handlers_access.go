package rpc

import (
	"context"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/logins"
)

// This file maps the RPCs of AccessService and AuthService to their operations.

// accessHandler implements argonv1connect.AccessServiceHandler.
type accessHandler struct{ api *API }

func (a *API) access() (access.Service, error) {
	env, err := a.env()
	return access.Service{Env: env, Hasher: a.hasher}, err
}

func (h accessHandler) CreateProject(ctx context.Context, req *argonv1.CreateProjectRequest) (*argonv1.CreateProjectResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.CreateProject)
}

func (h accessHandler) ListProjects(ctx context.Context, req *argonv1.ListProjectsRequest) (*argonv1.ListProjectsResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.ListProjects)
}

func (h accessHandler) GetProject(ctx context.Context, req *argonv1.GetProjectRequest) (*argonv1.GetProjectResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.GetProject)
}

func (h accessHandler) SetProject(ctx context.Context, req *argonv1.SetProjectRequest) (*argonv1.SetProjectResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.SetProject)
}

func (h accessHandler) RemoveProject(ctx context.Context, req *argonv1.RemoveProjectRequest) (*argonv1.RemoveProjectResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.RemoveProject)
}

func (h accessHandler) CreateUser(ctx context.Context, req *argonv1.CreateUserRequest) (*argonv1.CreateUserResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.CreateUser)
}

func (h accessHandler) ListUsers(ctx context.Context, req *argonv1.ListUsersRequest) (*argonv1.ListUsersResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.ListUsers)
}

func (h accessHandler) GetUser(ctx context.Context, req *argonv1.GetUserRequest) (*argonv1.GetUserResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.GetUser)
}

func (h accessHandler) SetUser(ctx context.Context, req *argonv1.SetUserRequest) (*argonv1.SetUserResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.SetUser)
}

func (h accessHandler) RemoveUser(ctx context.Context, req *argonv1.RemoveUserRequest) (*argonv1.RemoveUserResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.RemoveUser)
}

func (h accessHandler) CreateGroup(ctx context.Context, req *argonv1.CreateGroupRequest) (*argonv1.CreateGroupResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.CreateGroup)
}

func (h accessHandler) ListGroups(ctx context.Context, req *argonv1.ListGroupsRequest) (*argonv1.ListGroupsResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.ListGroups)
}

func (h accessHandler) GetGroup(ctx context.Context, req *argonv1.GetGroupRequest) (*argonv1.GetGroupResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.GetGroup)
}

func (h accessHandler) SetGroup(ctx context.Context, req *argonv1.SetGroupRequest) (*argonv1.SetGroupResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.SetGroup)
}

func (h accessHandler) RemoveGroup(ctx context.Context, req *argonv1.RemoveGroupRequest) (*argonv1.RemoveGroupResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.RemoveGroup)
}

func (h accessHandler) GrantRole(ctx context.Context, req *argonv1.GrantRoleRequest) (*argonv1.GrantRoleResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.GrantRole)
}

func (h accessHandler) RevokeRole(ctx context.Context, req *argonv1.RevokeRoleRequest) (*argonv1.RevokeRoleResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.RevokeRole)
}

func (h accessHandler) ListRoles(ctx context.Context, req *argonv1.ListRolesRequest) (*argonv1.ListRolesResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.ListRoles)
}

func (h accessHandler) SetIdentityProvider(ctx context.Context, req *argonv1.SetIdentityProviderRequest) (*argonv1.SetIdentityProviderResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.SetIdentityProvider)
}

func (h accessHandler) GetIdentityProvider(ctx context.Context, req *argonv1.GetIdentityProviderRequest) (*argonv1.GetIdentityProviderResponse, error) {
	return unary(ctx, req, h.api.access, access.Service.GetIdentityProvider)
}

// authHandler implements argonv1connect.AuthServiceHandler.
type authHandler struct{ api *API }

func (a *API) auth() (logins.Service, error) {
	env, err := a.env()
	return logins.Service{Env: env, Hasher: a.hasher, Limiter: &a.limiter}, err
}

func (h authHandler) GetLoginOptions(ctx context.Context, req *argonv1.GetLoginOptionsRequest) (*argonv1.GetLoginOptionsResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.GetLoginOptions)
}

func (h authHandler) Login(ctx context.Context, req *argonv1.LoginRequest) (*argonv1.LoginResponse, error) {
	res, err := unary(ctx, req, h.api.auth, logins.Service.Login)
	if err == nil && req.GetBrowser() && res.GetToken() != "" {
		var half string
		res.Token, half = authn.SplitToken(res.GetToken())
		setSessionCookie(callInfo(ctx).ResponseHeader(), half, res.GetExpires().AsTime())
	}
	return res, err
}

func (h authHandler) BeginOidcLogin(ctx context.Context, req *argonv1.BeginOidcLoginRequest) (*argonv1.BeginOidcLoginResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.BeginOidcLogin)
}

func (h authHandler) BeginDeviceLogin(ctx context.Context, req *argonv1.BeginDeviceLoginRequest) (*argonv1.BeginDeviceLoginResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.BeginDeviceLogin)
}

func (h authHandler) Logout(ctx context.Context, req *argonv1.LogoutRequest) (*argonv1.LogoutResponse, error) {
	res, err := unary(ctx, req, h.api.auth, logins.Service.Logout)
	if err == nil {
		setSessionCookie(callInfo(ctx).ResponseHeader(), "", time.Unix(0, 0))
	}
	return res, err
}

func (h authHandler) WhoAmI(ctx context.Context, req *argonv1.WhoAmIRequest) (*argonv1.WhoAmIResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.WhoAmI)
}

func (h authHandler) CreateLoginLink(ctx context.Context, req *argonv1.CreateLoginLinkRequest) (*argonv1.CreateLoginLinkResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.CreateLoginLink)
}

func (h authHandler) CreateApiToken(ctx context.Context, req *argonv1.CreateApiTokenRequest) (*argonv1.CreateApiTokenResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.CreateApiToken)
}

func (h authHandler) ListCredentials(ctx context.Context, req *argonv1.ListCredentialsRequest) (*argonv1.ListCredentialsResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.ListCredentials)
}

func (h authHandler) RemoveCredential(ctx context.Context, req *argonv1.RemoveCredentialRequest) (*argonv1.RemoveCredentialResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.RemoveCredential)
}

func (h authHandler) SetPassword(ctx context.Context, req *argonv1.SetPasswordRequest) (*argonv1.SetPasswordResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.SetPassword)
}

func (h authHandler) BeginTotp(ctx context.Context, req *argonv1.BeginTotpRequest) (*argonv1.BeginTotpResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.BeginTotp)
}

func (h authHandler) SetTotp(ctx context.Context, req *argonv1.SetTotpRequest) (*argonv1.SetTotpResponse, error) {
	return unary(ctx, req, h.api.auth, logins.Service.SetTotp)
}
