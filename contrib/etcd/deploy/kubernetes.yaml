# Three members. Needs the image `balsa-etcd` and the secret `kv`.
apiVersion: v1
kind: Service
metadata:
  name: kv-members
spec:
  # This name resolves to all pods. Each pod also gets a name of its own, such as
  # kv-0.kv-members, which stays the same when its IP address changes.
  clusterIP: None
  # A member is ready only after it has found the others.
  publishNotReadyAddresses: true
  selector:
    app: kv
  ports:
    - name: etcd
      port: 2379
    - name: admin
      port: 8000
    - name: raft
      port: 9001
---
# For clients. Contains only members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kv
spec:
  selector:
    app: kv
  ports:
    - name: etcd
      port: 2379
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: kv
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
spec:
  serviceName: kv-members
  replicas: 3
  # No member becomes ready alone, so all of them must start together.
  podManagementPolicy: Parallel
  # With the default strategy, Kubernetes could replace a healthy pod while another pod is down. See
  # "Kubernetes" in ../docs/deployment.md for updates.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      app: kv
  template:
    metadata:
      labels:
        app: kv
    spec:
      shareProcessNamespace: true # Provides an init process.
      # --drain + --timeout + 15 s
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app: kv
      containers:
        - name: kv
          image: balsa-etcd
          args:
            - serve
            - --members=kv-members:9001
            # The same number as in `replicas`.
            - --expect=3
            - --raft=$(POD).kv-members:9001
            - --raft-listen=0.0.0.0:9001
            - --etcd=0.0.0.0:2379
            - --http=0.0.0.0:8000
            - --advertise=$(POD).kv-members:8000
            # Every user may be able to write to the root of the volume.
            - --data=/data/member
            # At most a third and a tenth of the memory limit below. Change all
            # three together.
            - --history-bytes=100000000
            # Longer than Kubernetes needs to stop sending requests.
            - --drain=10s
            - --secret-file=/secrets/secret
            - --tls-cert=/secrets/member.pem
            - --tls-key=/secrets/member.key
            - --tls-ca=/secrets/ca.pem
            - --member-names=*.kv-members
            - --http-tls-cert=/secrets/member.pem
            - --http-tls-key=/secrets/member.key
            - --token-file=/secrets/token
            - --admin-token-file=/secrets/admin-token
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          ports:
            - name: etcd
              containerPort: 2379
            - name: admin
              containerPort: 8000
            - name: raft
              containerPort: 9001
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
              scheme: HTTPS
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          livenessProbe:
            httpGet:
              path: /livez
              port: admin
              scheme: HTTPS
            timeoutSeconds: 5
            failureThreshold: 6
          # All keys are in memory, and the store's quota follows this limit.
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: secrets
              mountPath: /secrets
              readOnly: true
      volumes:
        - name: secrets
          secret:
            secretName: kv
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
