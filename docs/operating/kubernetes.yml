# Three nodes of raft-kv, for Kubernetes 1.31 or later, and a backup every night. Give it the image of the Dockerfile.
# Without kubernetes-tls.yml, every pod that reaches port 7201 can read and change the data and the members.
apiVersion: v1
kind: Service
metadata:
  name: raft-kv
spec:
  clusterIP: None
  # A node is ready only when it has found the others. So they need their names before they are ready.
  publishNotReadyAddresses: true
  selector:
    app: raft-kv
  ports:
    - port: 7101
---
# For clients: only the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: raft-kv-clients
spec:
  selector:
    app: raft-kv
  ports:
    - port: 7201
---
# Only the nodes reach each other's port for peers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: raft-kv
spec:
  podSelector:
    matchLabels:
      app: raft-kv
  ingress:
    - ports:
        - port: 7201
    - from:
        - podSelector:
            matchLabels:
              app: raft-kv
      ports:
        - port: 7101
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raft-kv
spec:
  serviceName: raft-kv
  # To grow, let further nodes join. They cannot start with the list below, which does not name them.
  replicas: 3
  # Otherwise the second pod would wait until the first is ready, which waits for the second.
  podManagementPolicy: Parallel
  # The number of a pod is the id of its node, and ids begin at 1.
  ordinals:
    start: 1
  selector:
    matchLabels:
      app: raft-kv
  template:
    metadata:
      labels:
        app: raft-kv
    spec:
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: raft-kv
      containers:
        - name: raft-kv
          image: registry.example/raft-kv:0.5.0
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          resources:
            requests: { cpu: 500m, memory: 512Mi }
          env:
            - name: ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
          envFrom:
            - configMapRef: { name: raft-kv-access, optional: true }
          args:
            - serve
            - --log-format=json
            - --id=$(ID)
            - --data=/data
            - --listen=0.0.0.0:7101
            - --listen-clients=0.0.0.0:7201
            - --cluster=1=raft-kv-1.raft-kv:7101,2=raft-kv-2.raft-kv:7101,3=raft-kv-3.raft-kv:7101
          ports:
            - containerPort: 7101
            - containerPort: 7201
          # The probes stay as they are if the nodes get certificates or a token.
          # A node answers only when it has read its log.
          startupProbe:
            httpGet: { path: /node/v1/health, port: 7201 }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /node/v1/health, port: 7201 }
            timeoutSeconds: 5
          # A node may take a second to find out that it is not ready.
          readinessProbe:
            httpGet: { path: /node/v1/ready, port: 7201 }
            periodSeconds: 5
            timeoutSeconds: 3
          volumeMounts:
            - name: data
              mountPath: /data
            - { name: tls, mountPath: /tls, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: raft-kv-tls, optional: true }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raft-kv
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: raft-kv
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raft-kv-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 20Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: raft-kv-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs would keep all later ones from starting.
      activeDeadlineSeconds: 3600
      template:
        spec:
          restartPolicy: OnFailure
          securityContext:
            runAsNonRoot: true
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: registry.example/raft-kv:0.5.0
              securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
              resources:
                requests: { cpu: 100m, memory: 64Mi }
              env:
                - { name: RAFT_KV_ENDPOINTS, value: "raft-kv-clients:7201" }
              envFrom:
                - configMapRef: { name: raft-kv-access, optional: true }
              # One file for each day of the week. That of last week is replaced only by one that is whole.
              command: [sh, -c, "exec raft-kv backup /backups/day-`date +%u`.backup"]
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: tls, mountPath: /tls, readOnly: true }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: raft-kv-backups }
            - name: tls
              secret: { secretName: raft-kv-tls, optional: true }
