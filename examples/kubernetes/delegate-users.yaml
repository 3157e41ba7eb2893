# Lets teams manage their own MetaStoreUser objects, in namespaces with the label
# metastore.io/delegate-users=true. Without this policy, whoever can edit a MetaStoreUser can become
# root. See docs/guides/applications.md.
#
# For example, members of the group metastore:team:shop may manage the users `shop` and `shop.*`,
# and give them permissions on keys under shop/. The group metastore:admins is exempt. The policy
# only restricts access, so you still have to grant the teams access with RBAC.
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
    # Exempt Kubernetes' own controllers, which have to delete objects and remove their finalizers.
    - name: not-kubernetes
      expression: >-
        !(request.userInfo.username in [
          'system:kube-controller-manager',
          'system:serviceaccount:kube-system:generic-garbage-collector',
          'system:serviceaccount:kube-system:namespace-controller'])
  variables:
    - name: target
      expression: "object != null ? object : oldObject"
    # The name of the user in the MetaStore cluster. It is immutable, so an update cannot change it.
    - name: user
      expression: >-
        string(variables.target.spec.?name.orValue('') != ''
          ? variables.target.spec.name : variables.target.metadata.name)
    - name: team
      expression: "variables.user.split('.')[0]"
    - name: prefix
      expression: "variables.team + '/'"
  validations:
    # The Secret is named after the object. Restrict the object's name, so that a team cannot claim
    # the Secret of another team.
    - expression: >-
        object == null || object.metadata.name in
          [variables.user, string(object.spec.clusterRef.name) + '-' + variables.user]
      message: "spec.name must be empty, unless the object is named CLUSTER-USER"
    - expression: "('metastore:team:' + variables.team) in request.userInfo.groups"
      messageExpression: "'this user belongs to the group metastore:team:' + variables.team"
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
