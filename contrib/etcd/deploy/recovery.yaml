# Runs a command on the volume of a stopped member. See "Kubernetes" in
# ../docs/deployment.md.
apiVersion: v1
kind: Pod
metadata:
  name: kv-recovery
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: kv
      image: balsa-etcd
      command: [/usr/bin/balsa]
      args: [inspect, /data/member]
      # args: [force-new-cluster, /data/member, --id=4, --deployment=kv-2, --storage-id=e248809272ecee98bc71f177507f227a, --yes]
      # args: [restore, /data/kv.backup, --members=kv-0.kv-members:9001, --address=kv-0.kv-members:9001, --deployment=kv-2, --data=/data/member]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: data
          mountPath: /data
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-kv-0
