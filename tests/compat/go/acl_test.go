package compat

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/nomad/api"
)

// withToken returns a client that uses another token. The tests in this file need an agent with ACLs and a management token in NOMAD_TOKEN.
func withToken(t *testing.T, secret string) *api.Client {
	client := connect(t)
	client.SetSecretID(secret)
	return client
}

func TestACLPoliciesRolesAndTokens(t *testing.T) {
	client := connect(t)
	_, _, err := client.ACLTokens().Bootstrap(nil)
	refused(t, err, "ACL bootstrap already done")

	_, err = client.ACLPolicies().Upsert(&api.ACLPolicy{Name: "reader", Rules: `namespace "default" { policy = "read" }`}, nil)
	must(t, err)
	policy, _, err := client.ACLPolicies().Info("reader", nil)
	must(t, err)
	policies, _, err := client.ACLPolicies().List(&api.QueryOptions{Prefix: "rea"})
	must(t, err)
	hold(t, strings.Contains(policy.Rules, "read") && len(policies) == 1, "%+v %+v", policy, policies)

	role, _, err := client.ACLRoles().Create(&api.ACLRole{Name: "team", Policies: []*api.ACLRolePolicyLink{{Name: "reader"}}}, nil)
	must(t, err)
	role.Name = "readers"
	_, _, err = client.ACLRoles().Update(role, nil)
	must(t, err)
	byID, _, err := client.ACLRoles().Get(role.ID, nil)
	must(t, err)
	byName, _, err := client.ACLRoles().GetByName("readers", nil)
	must(t, err)
	roles, _, err := client.ACLRoles().List(nil)
	must(t, err)
	hold(t, byID.Name == "readers" && byName.ID == role.ID && len(roles) == 1, "%+v %+v %+v", byID, byName, roles)

	request := &api.ACLToken{Type: "client", Roles: []*api.ACLTokenRoleLink{{Name: "readers"}}, ExpirationTTL: time.Hour}
	token, _, err := client.ACLTokens().Create(request, nil)
	must(t, err)
	hold(t, token.ExpirationTime != nil && token.ExpirationTime.Sub(token.CreateTime) == time.Hour, "%+v", token)
	token.Name = "renamed"
	_, _, err = client.ACLTokens().Update(token, nil)
	must(t, err)
	stored, _, err := client.ACLTokens().Info(token.AccessorID, nil)
	must(t, err)
	tokens, _, err := client.ACLTokens().List(&api.QueryOptions{Prefix: token.AccessorID[:8]})
	must(t, err)
	hold(t, stored.Name == "renamed" && len(tokens) == 1, "%+v %+v", stored, tokens)

	reader := withToken(t, token.SecretID)
	self, _, err := reader.ACLTokens().Self(nil)
	must(t, err)
	selfPolicies, _, err := reader.ACLPolicies().Self(nil)
	must(t, err)
	hold(t, self.AccessorID == token.AccessorID && len(selfPolicies) == 1, "%+v %+v", self, selfPolicies)
	_, _, err = reader.Jobs().List(nil)
	must(t, err)
	_, _, err = reader.Jobs().Register(sleeper("denied"), nil)
	refused(t, err, "Permission denied")

	oneTime, _, err := reader.ACLTokens().UpsertOneTimeToken(nil)
	must(t, err)
	exchanged, _, err := withToken(t, "").ACLTokens().ExchangeOneTimeToken(oneTime.OneTimeSecretID, nil)
	must(t, err)
	hold(t, exchanged.SecretID == token.SecretID, "the exchange returned a different token")
	_, _, err = withToken(t, "").ACLTokens().ExchangeOneTimeToken(oneTime.OneTimeSecretID, nil)
	hold(t, err != nil, "a one-time token worked twice")

	uploaded := &api.ACLToken{AccessorID: "5d1c2a0e-7c55-4a6b-9d0e-3f1f6f2c8a11", SecretID: "6e2d2a0e-7c55-4a6b-9d0e-3f1f6f2c8a22", Type: "client", Policies: []string{"reader"}}
	_, _, err = client.ACLTokens().Upload(uploaded, nil)
	must(t, err)
	_, _, err = withToken(t, uploaded.SecretID).Jobs().List(nil)
	must(t, err)

	_, err = client.ACLTokens().Delete(token.AccessorID, nil)
	must(t, err)
	_, _, err = reader.Jobs().List(nil)
	refused(t, err, "403")
	_, err = client.ACLRoles().Delete(role.ID, nil)
	must(t, err)
	_, err = client.ACLPolicies().Delete("reader", nil)
	must(t, err)
}

func TestACLLoginWithAJWT(t *testing.T) {
	client := connect(t)
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must(t, err)
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	must(t, err)
	method, _, err := client.ACLAuthMethods().Create(&api.ACLAuthMethod{
		Name: "ci", Type: "JWT", TokenLocality: "local", MaxTokenTTL: 10 * time.Minute,
		Config: &api.ACLAuthMethodConfig{
			JWTValidationPubKeys: []string{string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}))},
			BoundAudiences:       []string{"nomad"},
			ListClaimMappings:    map[string]string{"groups": "groups"},
			ClockSkewLeeway:      time.Minute,
		},
	}, nil)
	must(t, err)
	method.Default = true
	_, _, err = client.ACLAuthMethods().Update(method, nil)
	must(t, err)
	method, _, err = client.ACLAuthMethods().Get("ci", nil)
	must(t, err)
	methods, _, err := withToken(t, "").ACLAuthMethods().List(nil)
	must(t, err)
	hold(t, method.Config.ClockSkewLeeway == time.Minute && len(methods) == 1 && methods[0].Default, "%+v %+v", method, methods)

	encode := base64.RawURLEncoding.EncodeToString
	claims := fmt.Sprintf(`{"aud":"nomad","sub":"x","groups":["ops"],"iat":%d,"exp":%d}`, time.Now().Unix(), time.Now().Unix()+3600)
	signed := encode([]byte(`{"alg":"RS256","typ":"JWT"}`)) + "." + encode([]byte(claims))
	digest := sha256.Sum256([]byte(signed))
	signature, err := rsa.SignPKCS1v15(nil, key, crypto.SHA256, digest[:])
	must(t, err)
	login := &api.ACLLoginRequest{AuthMethodName: "ci", LoginToken: signed + "." + encode(signature)}

	rule, _, err := client.ACLBindingRules().Create(&api.ACLBindingRule{AuthMethod: "ci", Selector: `"dev" in list.groups`, BindType: "management"}, nil)
	must(t, err)
	_, _, err = withToken(t, "").ACLAuth().Login(login, nil)
	refused(t, err, "no role or policy bindings matched")
	rule.Selector = `"ops" in list.groups`
	_, _, err = client.ACLBindingRules().Update(rule, nil)
	must(t, err)
	stored, _, err := client.ACLBindingRules().Get(rule.ID, nil)
	must(t, err)
	rules, _, err := client.ACLBindingRules().List(nil)
	must(t, err)
	hold(t, stored.Selector == rule.Selector && len(rules) == 1, "%+v %+v", stored, rules)
	token, _, err := withToken(t, "").ACLAuth().Login(login, nil)
	must(t, err)
	hold(t, token.Type == "management" && token.Name == "JWT-ci", "%s %s", token.Type, token.Name)

	_, err = client.ACLBindingRules().Delete(rule.ID, nil)
	must(t, err)
	_, err = client.ACLAuthMethods().Delete("ci", nil)
	must(t, err)
}

func TestACLVariablesAndLocks(t *testing.T) {
	variables := connect(t).Variables()
	created, _, err := variables.CheckedCreate(&api.Variable{Path: "go/db", Items: api.VariableItems{"user": "a"}}, nil)
	must(t, err)
	_, _, err = variables.CheckedCreate(&api.Variable{Path: "go/db", Items: api.VariableItems{"user": "b"}}, nil)
	hold(t, errors.As(err, &api.ErrCASConflict{}), "%v", err)
	created.Items["user"] = "c"
	updated, _, err := variables.CheckedUpdate(created, nil)
	must(t, err)
	items, _, err := variables.GetVariableItems("go/db", nil)
	must(t, err)
	listed, _, err := variables.PrefixList("go/", nil)
	must(t, err)
	hold(t, items["user"] == "c" && len(listed) == 1, "%+v %+v", items, listed)
	_, _, err = withToken(t, "").Variables().Read("go/db", nil)
	hold(t, err != nil, "a variable was read without a token")
	_, err = variables.CheckedDelete("go/db", updated.ModifyIndex, nil)
	must(t, err)
	_, _, err = variables.Read("go/db", nil)
	hold(t, errors.Is(err, api.ErrVariablePathNotFound), "%v", err)

	lock, _, err := variables.AcquireLock(&api.Variable{Path: "go/lock", Lock: &api.VariableLock{TTL: "1m", LockDelay: "15s"}}, nil)
	must(t, err)
	_, _, err = variables.RenewLock(lock, nil)
	must(t, err)
	_, _, err = variables.ReleaseLock(lock, nil)
	must(t, err)
}

func TestACLWorkloadIdentity(t *testing.T) {
	client := connect(t)
	for _, path := range []string{"nomad/jobs/holder", "nomad/jobs/other", "shared/x"} {
		_, _, err := client.Variables().Create(&api.Variable{Path: path, Items: api.VariableItems{"k": "v"}}, nil)
		must(t, err)
	}
	job := service("holder", "echo $NOMAD_TOKEN > local/identity; exec sleep 3600")
	job.TaskGroups[0].Tasks[0].Identity = &api.WorkloadIdentity{Env: true}
	register(t, client, job)
	allocation := running(t, client, "holder", 1)
	var jwt string
	until(t, "the task has written its identity", func() error {
		file, err := client.AllocFS().Cat(allocation, "t/local/identity", nil)
		if err != nil {
			return err
		}
		defer file.Close()
		text, err := io.ReadAll(file)
		if jwt = strings.TrimSpace(string(text)); strings.Count(jwt, ".") != 2 {
			return errors.Join(err, errors.New("no JWT yet"))
		}
		return nil
	})
	workload := withToken(t, jwt)
	_, _, err := workload.Variables().Read("nomad/jobs/holder", nil)
	must(t, err)
	for _, path := range []string{"nomad/jobs/other", "shared/x"} {
		_, _, err = workload.Variables().Read(path, nil)
		hold(t, err != nil, "the workload read %s", path)
	}
	rules := `namespace "default" { variables { path "shared/*" { capabilities = ["read"] } } }`
	_, err = client.ACLPolicies().Upsert(&api.ACLPolicy{Name: "shared", Rules: rules, JobACL: &api.JobACL{Namespace: "default", JobID: "holder"}}, nil)
	must(t, err)
	_, _, err = workload.Variables().Read("shared/x", nil)
	must(t, err)
	selfPolicies, _, err := workload.ACLPolicies().Self(nil)
	must(t, err)
	hold(t, len(selfPolicies) == 1 && selfPolicies[0].JobACL.JobID == "holder", "%+v", selfPolicies)
}
