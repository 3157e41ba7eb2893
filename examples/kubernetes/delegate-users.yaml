# Lets teams manage their own MetaStoreUser objects, in namespaces with the label
# metastore.io/delegate-users=true. Without this policy, whoever can edit a MetaStoreUser can become
# root. See docs/guides/applications.md.
#
# Members of the group metastore:team:shop may manage the users `shop` and `shop.*`, and give them
# keys under shop/. The group metastore:admins is exempt. The policy grants nothing: that takes
# RBAC.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: metastore-delegate-users
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [metastore.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [metastoreusers]
  matchConditions:
    - name: not-an-administrator
      expression: >-
        !request.userInfo.groups.exists(group, group in ['metastore:admins', 'system:masters'])
    # These controllers delete objects, and remove their finalizers.
    - name: not-kubernetes
      expression: >-
        !(request.userInfo.username in [
          'system:kube-controller-manager',
          'system:serviceaccount:kube-system:generic-garbage-collector',
          'system:serviceaccount:kube-system:namespace-controller'])
  variables:
    - name: name
      expression: "string((object != null ? object : oldObject).metadata.name)"
    - name: team
      expression: "variables.name.split('.')[0]"
    - name: prefix
      expression: "variables.team + '/'"
  validations:
    - expression: "('metastore:team:' + variables.team) in request.userInfo.groups"
      messageExpression: "'this user belongs to the group metastore:team:' + variables.team"
    - expression: "object == null || object.spec.?name.orValue('') in ['', variables.name]"
      message: "spec.name must be empty, because it could name another team's user"
    - expression: "object == null || object.spec.?roles.orValue([]).size() == 0"
      message: "only an administrator may grant roles"
    - expression: >-
        object == null || object.spec.?permissions.orValue([]).all(it,
          (has(it.prefix) ? it.prefix : it.key).startsWith(variables.prefix) &&
          (!has(it.rangeEnd) || it.rangeEnd.startsWith(variables.prefix)))
      messageExpression: "'prefix, key and rangeEnd must start with ' + variables.prefix"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: metastore-delegate-users
spec:
  policyName: metastore-delegate-users
  validationActions: [Deny]
  matchResources:
    namespaceSelector:
      matchLabels: {metastore.io/delegate-users: "true"}
