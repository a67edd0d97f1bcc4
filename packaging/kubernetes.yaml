# A cluster of three nodes. docs/guides/kubernetes.md explains the two secrets that it needs.
# Each further Raft group is a copy in another namespace, with other values of RAFT_GROUP and JOIN.

# Gives each node a name at which the others reach it. No node is ready before they have elected a leader.
apiVersion: v1
kind: Service
metadata:
  name: nodedb-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: nodedb
  ports:
    - {name: cluster, port: 6434}
---
# Leads clients and joining nodes to a node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: nodedb
spec:
  selector:
    app.kubernetes.io/name: nodedb
  ports:
    - {name: postgres, port: 6432}
    - {name: native, port: 6433}
    - {name: cluster, port: 6434}
    - {name: http, port: 6480}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: nodedb
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: nodedb
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: nodedb
spec:
  serviceName: nodedb-peers
  replicas: 3
  # After all nodes have stopped, the first cannot get ready without a second.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: nodedb
  template:
    metadata:
      labels:
        app.kubernetes.io/name: nodedb
    spec:
      automountServiceAccountToken: false
      # The variables of the services would begin with NODEDB_, as settings do.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 300
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: nodedb
      containers:
        - name: nodedb
          # Build it with the Dockerfile, and name your registry here.
          image: registry.example.com/nodedb:0.1.0
          command: [sh, -ec]
          args:
            - |
              trap 'exit 0' TERM
              token=/run/nodedb-join/token
              if ndb cluster token >/dev/null 2>&1; then
                exec ndb serve
              fi
              # Once the token exists, an empty first node joins too, instead of creating a second cluster.
              if [ "$RAFT_GROUP" = 0 ] && [ "${POD_NAME##*-}" = 0 ] && [ ! -s $token ]; then
                ndb cluster init >/dev/null
                exec ndb serve
              fi
              [ -s $token ] || echo "waiting for the secret nodedb-join"
              until [ -s $token ]; do sleep 1; done
              NODEDB_JOIN_TOKEN=$(cat $token) exec ndb serve --join "$JOIN" --group "$RAFT_GROUP"
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # An empty pod joins this group, through this service.
            - {name: RAFT_GROUP, value: '0'}
            - {name: JOIN, value: nodedb}
            - {name: NODEDB_DATA_DIR, value: /var/lib/nodedb/data}
            - {name: NODEDB_LISTEN, value: 0.0.0.0}
            - {name: NODEDB_ADVERTISE, value: $(POD_NAME).nodedb-peers.$(POD_NAMESPACE).svc}
            - {name: NODEDB_HOST_NAMES, value: 'nodedb,nodedb.$(POD_NAMESPACE).svc,$(NODEDB_ADVERTISE)'}
            - {name: NODEDB_SUPERUSER_PASSWORD_FILE, value: /run/nodedb-password/password}
            - {name: NODEDB_MEMORY, value: 2GB}
            - {name: NODEDB_CORES, value: '2'}
          ports:
            - {name: postgres, containerPort: 6432}
            - {name: native, containerPort: 6433}
            - {name: cluster, containerPort: 6434}
            - {name: http, containerPort: 6480}
          # There is no CPU limit, because a throttled leader misses its heartbeats.
          resources:
            requests: {cpu: '2', memory: 3Gi}
            limits: {memory: 3Gi}
          # Recovery, or the snapshot of a node that joins, may take a day.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 5
            failureThreshold: 17280
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          # A node that has lost the lead does not answer while it loads its data again.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 60
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/nodedb}
            - {name: password, mountPath: /run/nodedb-password, readOnly: true}
            - {name: join, mountPath: /run/nodedb-join, readOnly: true}
      volumes:
        - name: password
          secret: {secretName: nodedb-password, defaultMode: 0440}
        - name: join
          secret: {secretName: nodedb-join, defaultMode: 0440, optional: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
